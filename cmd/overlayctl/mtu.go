package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

func (a *app) mtuCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mtu [NETWORK]",
		Short: "Show network and path MTUs, and how oversized packets were handled",
		Long: `mtu shows each network's MTU and what determines it, how overlayd handled
oversized packets, and the path MTU to each remote VTEP. Start here if small
requests work and large ones hang. The last lines suggest fixes.

CLAMPED counts TCP SYNs whose MSS was lowered. ICMP SENT counts ICMP errors
returned to senders, with rate-limited errors in parentheses. FRAGMENTED counts
fragmented IPv4 packets. RESEGMENTED counts TCP GSO packets that were segmented
below their requested size. SPLIT counts single TCP segments that were split.`,
		Example: "  overlayctl mtu\n  overlayctl mtu blue",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return fmt.Errorf("mtu takes the name of one network, or none for all, not %s", plural(uint64(len(args)), "argument"))
			}
			return nil
		},
		ValidArgsFunction: positions(a.completeNetwork()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.ask(cmd.Context(), func(ctx context.Context, c *api.Client) error {
				return a.listPaths(ctx, c, strings.Join(args, ""))
			})
		},
	}
	a.addOutput(cmd, formatWide)
	a.addWatch(cmd)
	return cmd
}

func (a *app) listPaths(ctx context.Context, c *api.Client, network string) error {
	res, err := c.ListPaths(ctx, &overlaydv1.ListPathsRequest{Network: network})
	if err != nil {
		return err
	}
	if a.output.data() {
		return a.printMessage(res)
	}
	if err := a.printMTUs(res); err != nil {
		return err
	}
	if len(res.Paths) > 0 {
		fmt.Fprintln(a.stdout)
		if err := a.printPaths(res.Paths); err != nil {
			return err
		}
		fmt.Fprintln(a.stdout)
		for _, line := range arithmetic(res.Paths) {
			fmt.Fprintln(a.stdout, line)
		}
		if slices.ContainsFunc(res.Networks, func(n *overlaydv1.Network) bool { return n.Encrypted }) {
			fmt.Fprintf(a.stdout, "overlay MTU of encrypted networks: %d less\n", mtu.SealLen)
		}
	}
	if len(res.Bridges) > 0 {
		fmt.Fprintln(a.stdout)
		if err := a.printBridges(res.Bridges); err != nil {
			return err
		}
	}
	if advice := append(sizeFindings(known(ctx, c).GetFindings(), network), advise(res)...); len(advice) > 0 {
		fmt.Fprintln(a.stdout)
		var out strings.Builder
		for _, line := range advice {
			fold(&out, "", "  ", line, a.width)
		}
		fmt.Fprint(a.stdout, out.String())
	}
	return nil
}

// printMTUs prints each network's MTU and its counters for oversized packets.
func (a *app) printMTUs(res *overlaydv1.ListPathsResponse) error {
	t := a.newTable(left("NETWORK"), right("MTU"), left("SET BY"), left("MSS"), right("CLAMPED").or(5),
		right("ICMP SENT").or(4), right("FRAGMENTED").or(3), right(a.label("RESEGMENTED", "CUT SMALLER")).or(2), right("SPLIT").or(1))
	for _, n := range res.Networks {
		k := n.GetCounters()
		icmp := count(k.GetIcmpSent())
		if held := k.GetIcmpLimited(); held > 0 {
			icmp += " (" + count(held) + ")"
		}
		t.add(n.Name, size(n.Mtu), setBy(n), mssOf(n), count(k.GetMssClamped()), icmp,
			count(k.GetPacketsFragmented()), count(k.GetSuperframesResegmented()), count(k.GetSegmentsSplit()))
	}
	return t.flush()
}

// setBy describes what determines a network's MTU.
func setBy(n *overlaydv1.Network) string {
	limits := n.GetMtuLimits()
	switch {
	case !n.GetMtuDerived():
		return "operator"
	case len(limits) == 0:
		return "no path known"
	case len(limits) == 1:
		return "path to " + limits[0]
	case len(limits) == len(n.GetPeers()):
		return "all paths alike"
	}
	return "paths to " + listUpTo(2, limits)
}

// mssOf describes a network's MSS clamp.
func mssOf(n *overlaydv1.Network) string {
	if n.GetMss() != 0 {
		return fmt.Sprintf("at most %d", n.GetMss())
	}
	return "follows the path"
}

// printPaths prints the route and MTUs for each peer.
func (a *app) printPaths(paths []*overlaydv1.Path) error {
	t := a.newTable(left("PEER"), left("DEVICE").or(5), right("UNDERLAY MTU").or(6), right("PATH MTU"), left("LEARNED").or(4),
		right("OVERLAY MTU"), right("MSS IPv4").or(2), right("MSS IPv6").or(1), left("NETWORKS").or(3), left("STATE"))
	for _, p := range paths {
		t.add(p.Peer, p.Device, size(p.UnderlayMtu), size(p.PathMtu), a.learned(p), size(p.OverlayMtu),
			size(p.MssIpv4), size(p.MssIpv6), strings.Join(p.Networks, ","), a.pathState(p))
		var notes []string
		if p.Relay != "" {
			notes = append(notes, "relayed by "+p.Relay)
		} else if p.Remote != "" && p.Remote != p.Peer {
			notes = append(notes, "reached at "+p.Remote)
		}
		if p.GetTls() {
			notes = append(notes, "over TLS, with the sizes of UDP")
		}
		if p.Splits {
			notes = append(notes, "packets above the path MTU are split")
		}
		if p.BlackHoles > 0 {
			notes = append(notes, a.label("MTU black hole detected ", "suddenly carried less ")+times(p.BlackHoles))
		}
		if p.Moves > 0 {
			moved := "moved to another address " + times(p.Moves)
			if p.ChosenTime != nil {
				moved += ", last " + ago(a.now(), p.ChosenTime.AsTime())
			}
			notes = append(notes, moved)
		}
		if len(notes) > 0 {
			t.note(strings.Join(notes, "; "))
		}
	}
	return t.flush()
}

func times(n uint64) string {
	switch n {
	case 1:
		return "once"
	case 2:
		return "twice"
	}
	return count(n) + " times"
}

func (a *app) learned(p *overlaydv1.Path) string {
	if p.PathMtu == 0 || p.LearnedTime == nil {
		return p.Learned
	}
	return p.Learned + ", " + ago(a.now(), p.LearnedTime.AsTime())
}

// candidateState is the state of the address that is in use.
func candidateState(p *overlaydv1.Path) string {
	for _, c := range p.Candidates {
		if c.Chosen {
			return c.State
		}
	}
	return ""
}

// pathState describes whether probes have confirmed the path MTU.
func (a *app) pathState(p *overlaydv1.Path) string {
	switch state := candidateState(p); {
	case p.Problem != "":
		return p.Problem
	case state == stateNotProbed:
		return "not probed"
	case state == stateUnanswered:
		return "answers no probes"
	case p.Learned != learnedProbe:
		return a.label("not confirmed yet", "not proven yet")
	case !p.Settled:
		return a.label("probing", "searching for more")
	}
	return a.label("confirmed", "proven")
}

// arithmetic returns one line per distinct encapsulation overhead, showing how the overlay MTU is calculated.
func arithmetic(paths []*overlaydv1.Path) []string {
	var lines []string
	for _, p := range paths {
		if len(p.Overhead) == 0 {
			continue
		}
		var sum uint32
		var terms []string
		for _, term := range p.Overhead {
			sum += term.Bytes
			terms = append(terms, fmt.Sprintf("%s %d", term.Name, term.Bytes))
		}
		line := fmt.Sprintf("overlay MTU = path MTU - %d: %s", sum, strings.Join(terms, ", "))
		if !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// sizeFindings returns the MTU-related findings for network, or for all networks if it is "".
func sizeFindings(all []*overlaydv1.Finding, network string) []string {
	var out []string
	for _, f := range all {
		switch {
		case cause.HasCheck(f, cause.PathNarrowPeer, cause.PathBack, cause.ICMPFiltered, cause.VXLANEaten):
		case cause.HasCheck(f, cause.MTUFixed, cause.MTUSmall):
			if network != "" && f.Network != network {
				continue
			}
		case cause.HasCheck(f, cause.TooWideBridge):
			if network != "" {
				continue
			}
		default:
			continue
		}
		out = append(out, api.FindingLine(f))
	}
	return out
}

// advise returns advice for paths whose MTU overlayd cannot probe.
func advise(res *overlaydv1.ListPathsResponse) []string {
	var lines, silent, unprobed []string
	for _, p := range res.Paths {
		switch state := candidateState(p); {
		case p.Problem != "":
		case state == stateUnanswered:
			silent = append(silent, p.Peer)
		case state == stateNotProbed:
			unprobed = append(unprobed, p.Peer)
		}
	}
	if len(silent) > 0 {
		lines = append(lines,
			fmt.Sprintf("No answer to probes from %s. "+
				"It may be another kind of VTEP, overlayd without path-probes or with other keys, or behind a firewall. overlayd uses the "+
				"MTU of the route. If large packets to it hang, set the MTU on the route: ip route change ... mtu N.", list(silent)))
	}
	if len(unprobed) > 0 {
		lines = append(lines, fmt.Sprintf("The feature path-probes is off, "+
			"so overlayd cannot find out whether the path to %s carries less than the route says.", list(unprobed)))
	}
	return lines
}

// printBridges prints the MTUs of the host's other container bridges and their uplinks.
func (a *app) printBridges(bridges []*overlaydv1.Bridge) error {
	t := a.newTable(left("BRIDGE"), right("MTU"), left(a.label("UPLINK", "WAY OUT")),
		right(a.label("UPLINK MTU", "CARRIES")), left("MSS"), right("CONNECTIONS"))
	for _, b := range bridges {
		mss, syns := a.label("not clamped", "as it is"), ""
		if b.Clamped {
			mss, syns = "follows the route", count(b.Syns)
		}
		t.add(b.Device, size(b.Mtu), b.Uplink, size(b.UplinkMtu), mss, syns)
	}
	return t.flush()
}

// list joins names with commas and abbreviates long lists.
func list(names []string) string { return listUpTo(8, names) }

func listUpTo(most int, names []string) string {
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
