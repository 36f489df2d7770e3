package rules

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(last, scenes(nil, unanswered))

// unanswered reports open TCP connections that keep timing out while this host drops none of their packets, and the host's own SYNs.
// It cannot tell where the loss is, so any finding that may be the cause replaces it.
func unanswered(c *scene) {
	open := c.stallsWithoutCause()
	if len(open) == 0 {
		return
	}
	worst, a := open[0], c.stallArgs(open[0])
	subjects := []string{worst.Remote.String()}
	var others []string
	for _, s := range open[1:] {
		others, subjects = append(others, c.address(s.Remote)), append(subjects, s.Remote.String())
	}
	a["others"] = printable.List(others)
	if !c.timesOut() { // a connection that has backed off may only be waiting for its next try
		problem := cause.UnansweredBackedOff.With(a).Text().Problem
		c.r.note("In %s, %s. They sent nothing while doctor watched, so the cause may be over.", c.title(c.in), problem)
		return
	}
	if c.host || worst.Way != nil && worst.Way.Gateway.IsValid() {
		a["route"] = c.hostRoute(worst.Remote)
	}
	id := cause.Unanswered
	a["cluster"] = inCluster(c.Snapshot, worst.Remote)
	switch hop, own := c.silentHop(worst), c.droppedByOverlayd(worst.Remote); {
	case hop.IsValid():
		id, a["hop"] = cause.UnansweredNextHop, hop
	case c.Evidence.Untraced != "":
		id = cause.UnansweredUntraced
	case c.containers[worst.Remote] != nil || c.Host.Owner(worst.Remote) != nil:
		id, a["cluster"] = cause.UnansweredLocal, false
	case own != nil:
		id = cause.UnansweredByOverlayd
		maps.Copy(a, dropArgs(own))
	}
	c.add(milder(c.weighStall(worst), severity(c.atFaultFor(worst))), id.With(a), nil, subjects...)
}

// atFaultFor reports whether a stall is for this host or the cluster to fix. A server outside may be down. If it still accepts
// connections and only large segments hang, the MTU is too large for the path.
func (c *scene) atFaultFor(s facts.Stall) bool {
	serverDown := slices.ContainsFunc(c.Watch.Failures(), func(a *facts.Attempts) bool {
		return a.Server.Addr() == s.Remote && a.Trace != nil && !a.Trace.Answered
	})
	return inCluster(c.Snapshot, s.Remote) || s.Stuck > s.Small && !serverDown
}

// stallsWithoutCause returns the stalls that are no scan, and that nothing else accounts for. The worst comes first.
func (c *scene) stallsWithoutCause() (open []facts.Stall) {
	const manyPorts, manyAddresses = 4, 8 // more are a scan, or a crawler
	if len(c.Stalls) > manyAddresses {
		return nil
	}
	for _, s := range c.Stalls {
		// The probes judge peers and named hosts, and overlayd's other addresses are former ones.
		probed := slices.ContainsFunc(s.Ports, c.ownPort) || c.host && c.probed(s.Remote)
		watched := c.Watch != nil && !c.host && s.Stuck == 0 && s.Lossy.Count == 0
		if probed || watched || len(s.Ports) == 0 || len(s.Ports) > manyPorts {
			continue
		}
		if c.stalled(s) && !c.accounted(s) {
			open = append(open, s)
		}
	}
	return open
}

func (c *scene) stallArgs(s facts.Stall) args {
	a := args{
		"process": s.Process, "inbound": s.Inbound, "outbound": !s.Inbound,
		"remote": c.address(s.Remote), "ports": list(s.Ports), "tries": s.Tries,
		"client": c.source(), "server": netip.AddrPortFrom(s.Remote, s.Ports[0]), "policy": c.mayBeDenied(s),
	}
	switch {
	case s.Stuck > 0:
		a["stuck"], a["large"] = s.Stuck, s.Stuck > s.Small
	case s.Opening > 0:
		a["opening"] = s.Opening
	default:
		a["percent"] = fmt.Sprintf("%.0f", 100*s.Lossy.Ratio())
	}
	return a
}

// timesOut reports whether a connection of the namespace has just had a timeout.
func (c *scene) timesOut() bool {
	r := c.rise("TcpExtTCPTimeouts")
	return r.Recent.Count > 0 && c.Evidence.Ended.Sub(r.Until) <= 2*freshFor
}

// weighStall returns a loss for the connections of a client that fail now. A server's clients may just have left.
func (c *scene) weighStall(s facts.Stall) string {
	fails := !s.Inbound && s.Opening+s.Stuck > s.Working
	return severity(fails && c.timesOut() && !c.mayBeDenied(s))
}

// mayBeDenied reports whether a network policy on another host may drop the SYNs of a stall.
func (c *scene) mayBeDenied(s facts.Stall) bool {
	return s.Stuck == 0 && policyMayDeny(c.Snapshot, s.Remote)
}

// stalled reports whether a stall is more than a lost packet, or than a client that has left.
func (c *scene) stalled(s facts.Stall) bool {
	timeouts := c.rise("TcpExtTCPTimeouts").Recent.Count
	lossy := s.Lossy.Count > 0 && timeouts >= 2
	if s.Inbound {
		allStuck := s.Stuck >= 2 && s.Working == 0
		routed := s.Way != nil && s.Way.Gateway.IsValid()
		return s.Remote.IsPrivate() && (lossy || allStuck && routed)
	}
	if lossy || s.Stuck > s.Working {
		return true
	}
	repeatedly := s.Tries >= 2 || s.Opening >= 2 || timeouts >= 3
	return s.Opening > s.Working && repeatedly
}

// accounted reports whether this host has dropped packets of a stall, or has a fault that may explain it.
func (c *scene) accounted(s facts.Stall) bool {
	found := false
	for _, l := range c.Evidence.Losses {
		for i := range l.Drops {
			d := &l.Drops[i]
			if belongs(d, s) && d.Reason == "NETFILTER_DROP" { // that may be intended, so it confirms nothing
				return true
			}
			found = found || belongs(d, s)
		}
	}
	for _, f := range c.r.Findings {
		switch {
		case cause.HasCheck(f, cause.Unanswered):
		case c.predicts(f, s):
			confirm(f, c.weighStall(s))
			return true
		case f.Weight == api.WeightLoss, about(f, s.Remote.String()):
			found = true
		case f.Weight == api.WeightRisk && about(f, c.in.Name):
			found = true
		case cause.Of(f).ID.Intended() && about(f, c.in.Name): // DNAT may have changed the address before the rule
			found = true
		}
	}
	return found
}

// predicts reports whether a stall is the effect that a finding has announced.
func (c *scene) predicts(f *overlaydv1.Finding, s facts.Stall) bool {
	found := cause.Of(f)
	switch harm := found.ID.Harm(); {
	case harm == cause.HarmsLargePackets:
		return s.Stuck > s.Small && !found.Unused()
	case found.ID == cause.MasqueradeMissing:
		return about(f, c.in.Name) && s.Opening > 0 && s.Way != nil && s.Way.Gateway.IsValid()
	case harm == cause.HarmsSwarm:
		return c.silentHop(s).IsValid() && c.overlayOf(s.Way.Device) != nil
	case cause.CheckOf(f).OfContainer() && !cause.HasCheck(f, cause.CheckContainerFirewall): // a firewall may be intended
		return about(f, s.Remote.String()) || !cause.HasCheck(f, cause.CheckContainerListen) && about(f, c.in.Name)
	case harm == cause.HarmsSubnet, harm == cause.HarmsDevice:
		return cutsOff(c.Snapshot, found, s.Remote)
	}
	return false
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
