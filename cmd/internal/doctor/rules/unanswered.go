package rules

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/printable"
)

var _ = register(last, scenes(nil, unanswered))

// unanswered reports TCP connections that keep timing out while this host drops none of their packets. It cannot tell where the
// loss is, so any finding that may be the cause replaces it.
func unanswered(c *scene) {
	const manyPorts, manyAddresses = 4, 8 // more are a scan, or a crawler
	if len(c.Stalls) > manyAddresses {
		return
	}
	var (
		worst     facts.Stall
		addresses []string
	)
	for _, s := range c.Stalls {
		// The probes judge peers, and other addresses are former ones.
		ofOverlayd := slices.ContainsFunc(s.Ports, c.ownPort)
		if len(s.Ports) == 0 || len(s.Ports) > manyPorts || !c.stalled(s) || ofOverlayd || c.host && c.probed(s.Remote) || c.accounted(s) {
			continue
		}
		if addresses = append(addresses, c.address(s.Remote)); len(addresses) == 1 {
			worst = s
		}
	}
	if addresses == nil {
		return
	}
	to, port := fmt.Sprintf("to %s port %s", addresses[0], list(worst.Ports)), worst.Ports[0]
	if worst.Inbound {
		to = fmt.Sprintf("from %s to port %s", addresses[0], list(worst.Ports))
	}
	problem, effect := fmt.Sprintf("TCP connections%s %s ", ofProcess(worst.Process), to), "they time out"
	switch {
	case worst.Stuck > 0:
		problem += fmt.Sprintf("are open, but their data gets no acknowledgement (%d, after up to %d timeouts)", worst.Stuck, worst.Tries)
	case worst.Opening > 0:
		problem += fmt.Sprintf("get no answer to their SYN (%d, after up to %d timeouts)", worst.Opening, worst.Tries)
	default:
		problem, effect = problem+fmt.Sprintf("retransmit %.0f %% of their data", 100*worst.Lossy.Ratio()), "they are slow"
	}
	if len(addresses) > 1 {
		problem += ", and so do those with " + merge.List(addresses[1:])
	}
	// A connection that has backed off may only be waiting for its next try.
	if r := c.rise("TcpExtTCPTimeouts"); r.Recent.Count == 0 || c.Evidence.Ended.Sub(r.Until) > 2*freshFor {
		c.r.note("In %s, %s. They sent nothing while doctor watched, so the cause may be over.", c.title(c.in), problem)
		return
	}
	remedy := fmt.Sprintf("run `overlayctl explain %s %v`, and `overlayctl doctor` on the other host", printable.Shell(c.source()), netip.AddrPortFrom(worst.Remote, port))
	switch hop, own := c.silentHop(worst), c.droppedByOverlayd(worst.Remote); {
	case hop.IsValid():
		problem += fmt.Sprintf("; the next hop %v does not answer ARP or neighbour discovery", hop)
	case c.Evidence.Untraced != "":
		problem += "; the counters of this host show no drop, but they do not cover its firewall"
	case c.containers[worst.Remote] != nil || c.Host.Owner(worst.Remote) != nil:
		problem += "; the kernel dropped none of their packets"
		remedy = strings.TrimSuffix(remedy, ", and `overlayctl doctor` on the other host")
	case own != nil:
		what, fix, _ := strings.Cut(strings.TrimSuffix(own.Help, "."), ": ")
		problem += fmt.Sprintf("; overlayd drops frames from or to that address as %s: %s", own.Reason, what)
		remedy = strings.TrimPrefix(fix+"; see `overlayctl drops`", "; ")
	default:
		problem += "; this host dropped none of their packets, so the loss is probably beyond it"
	}
	if worst.Stuck > 0 {
		remedy += "; if small transfers work, compare the MTUs on the path"
	}
	c.add(api.WeightRisk, merge.Unanswered, nil, problem, effect, remedy)
}

// stalled reports whether a stall is more than a lost packet, or than a client that has left.
func (c *scene) stalled(s facts.Stall) bool {
	lossy := s.Lossy.Count > 0 && c.rise("TcpExtTCPTimeouts").Recent.Count >= 2
	if s.Inbound {
		return s.Remote.IsPrivate() && (lossy || s.Stuck >= 2 && s.Working == 0 && s.Way != nil && s.Way.Gateway.IsValid())
	}
	return lossy || s.Stuck > s.Working || s.Opening > s.Working && (s.Tries >= 2 || s.Opening >= 2 || c.rise("TcpExtTCPTimeouts").Recent.Count >= 3)
}

// accounted reports whether this host has dropped packets of a stall, or has a fault that may explain it.
func (c *scene) accounted(s facts.Stall) bool {
	for _, l := range c.Evidence.Losses {
		if slices.ContainsFunc(l.Drops, func(d facts.KernelDrop) bool { return belongs(&d, s) }) {
			return true
		}
	}
	return slices.ContainsFunc(c.r.Findings, func(f *overlaydv1.Finding) bool {
		size := strings.Contains(f.Check, "mtu") || strings.HasSuffix(f.Check, "_wide")
		return f.Check != merge.Unanswered && (f.Weight == api.WeightLoss || size && s.Stuck > 0 || mentions(f, s.Remote.String(), c.in.Name))
	})
}

// droppedByOverlayd returns a recent drop of the daemon with a sample from or to an address, or nil.
func (c *scene) droppedByOverlayd(a netip.Addr) *facts.Drop {
	if c.Daemon == nil {
		return nil
	}
	for i, d := range c.Daemon.Drops {
		if d.Reason != forward.DestinationLocal.String() && slices.ContainsFunc(d.Samples, func(s facts.DropSample) bool {
			return c.Time.Sub(s.Time) < dropsLast && (s.Source == a || s.Destination == a)
		}) {
			return &c.Daemon.Drops[i]
		}
	}
	return nil
}

func (c *scene) silentHop(s facts.Stall) netip.Addr {
	if s.Way != nil {
		if e := c.in.Neighbor(s.Way.Device, cmp.Or(s.Way.Gateway, s.Remote)); e != nil && e.Unresolved() {
			return e.Address
		}
	}
	return netip.Addr{}
}

// source returns the argument of explain for the scene's namespace.
func (c *scene) source() string {
	if r := c.in.Default(); c.host && r != nil {
		return c.in.Link(r.Link).Address().Addr().String()
	}
	return cmp.Or(c.in.Name, c.Node)
}
