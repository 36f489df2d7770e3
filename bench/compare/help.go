package compare

import (
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/bench/testbed"
)

// describeChoice lists contenders and workloads.
func describeChoice() string {
	var out strings.Builder
	width := contenderWidth(contenders())
	var loads, rates []string
	for _, l := range overviewLoads(true, "") {
		switch {
		case l.isPacketRate():
			rates = append(rates, l.Name)
		case l.Name != loadedWorkload:
			loads = append(loads, l.Name)
		}
	}
	fmt.Fprintf(&out, "With --to and --overview, the contenders are %s.\nTheir workloads are %s.\n--loaded adds %s.\n",
		contenderNames(overviewContenders()), strings.Join(loads, ", "), loadedWorkload)
	fmt.Fprintf(&out, "--packet-rate adds %s.\n", strings.Join(rates, ", "))
	fmt.Fprintf(&out, "With --token, there are also the kernel's %s.\n\n", contenderNames(tunnelContenders()))
	out.WriteString("Contenders of the full matrix; those with a star are the default:\n")
	for _, c := range contenders() {
		star := " "
		if c.byDefault {
			star = "*"
		}
		fmt.Fprintf(&out, "%s %-*s  %s\n", star, width, c.name, c.help())
	}
	fmt.Fprintf(&out, "  %-*s  all of them\n", width, wordAll)
	fmt.Fprintf(&out, "  %-*s  those with a star\n\nWorkloads:\n", width, wordDefault)
	width = workloadWidth(workloads())
	for _, w := range workloads() {
		fmt.Fprintf(&out, "  %-*s  %s\n", width, w.Name, w.help)
	}
	return strings.TrimSuffix(out.String(), "\n")
}

// help describes a contender for --help. The text in about is part of the released JSON.
func (c *contender) help() string {
	text := "overlayd"
	switch {
	case c.name == overlaydName:
		return "overlayd between hosts, with all features that the kernel supports"
	case c.name == kernelName:
		return "kernel VXLAN between hosts"
	case c.kind == "":
		return "the underlay, without encapsulation"
	case c.kind == testbed.Kernel:
		text = "kernel VXLAN"
	case c.busyPoll > 0:
		text += fmt.Sprintf(" with %d us of busy polling", c.busyPoll)
	case len(c.disable) > 0:
		text += " with --disable " + strings.Join(c.disable, ",")
	}
	if c.containers {
		text += " between containers"
	}
	if c.encrypted {
		text += ", encrypted"
	}
	return text + c.wire.help
}
