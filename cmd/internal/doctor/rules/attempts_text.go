package rules

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
)

// sentence describes the attempts, as in "app to db:5433 (10.42.0.3): 8 of 8 refused".
func (x failure) sentence() string {
	var counts []string
	for _, outcome := range facts.Misses() {
		if n := x.Outcomes[outcome]; n > 0 {
			counts = append(counts, fmt.Sprintf("%d of %d %s", n, x.Total(), merge.OutcomeText(string(outcome))))
		}
	}
	return x.ends() + ": " + strings.Join(counts, ", ") + x.vacancy() + x.conditions()
}

// vacancy returns a clause if the host routes the server's address to its containers, and none of them has it.
func (x failure) vacancy() string {
	to, host := x.Server.Addr(), &x.host.Host
	route := x.host.Matches[to]
	l := host.Link(route.Link)
	if x.Inbound || l == nil || l.Kind != "bridge" || !leadsToContainers(host, l) || !l.Covers(to) {
		return ""
	}
	if x.containers[to] != nil || host.Owner(to) != nil {
		return ""
	}
	return fmt.Sprintf(" (that address is in the subnet %v of the bridge %s, where no container has it)", route.Dst, l.Name)
}

func (x failure) ends() string {
	client, to := x.clientName(), x.Server.Addr()
	if x.Process != "" && !x.Inbound {
		client = x.Process + " in " + client
	}
	switch {
	case x.Protocol == facts.DNS && x.Test:
		return fmt.Sprintf("a test query of %s at %v", client, to)
	case x.Protocol == facts.DNS && x.Name == "":
		return fmt.Sprintf("%s looks up a name at %v", client, to)
	case x.Protocol == facts.DNS:
		return fmt.Sprintf("%s looks up %s at %v", client, x.Name, to)
	case x.Protocol == facts.ICMP:
		return fmt.Sprintf("a test ping of %s to its gateway %v", client, to)
	case x.Test:
		return "a test of the published port " + x.serverArgument()
	}
	name := x.Name
	if n := x.containers[to]; n != nil {
		name = cmp.Or(name, n.Name)
	}
	if name == "" {
		return client + " to " + x.serverArgument()
	}
	return fmt.Sprintf("%s to %s:%d%s (%v)", client, name, x.Server.Port(), x.udpSuffix(), to)
}

func (x failure) clientName() string {
	if n := x.containers[x.Client]; n != nil && x.Inbound {
		return n.Name
	}
	return x.clientArgument()
}

// clientArgument returns FROM for explain.
func (x failure) clientArgument() string {
	if x.Inbound {
		return x.Client.String()
	}
	return cmp.Or(x.Container, "host")
}

// serverArgument returns TO for explain.
func (x failure) serverArgument() string {
	if x.Protocol == facts.ICMP {
		return x.Server.Addr().String()
	}
	return x.Server.String() + x.udpSuffix()
}

func (x failure) udpSuffix() string {
	if x.Protocol == facts.TCP {
		return ""
	}
	return "/udp"
}
