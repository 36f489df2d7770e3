package doctor

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep"
)

// networks reports networks that differ from their configuration or have MTU problems.
func (h *Host) networks(f *findings) {
	for i := range h.Networks {
		n := &h.Networks[i]
		// The inspection of containers may have found the same fault, and knows the container's name.
		if same := slices.IndexFunc(*f, func(c *overlaydv1.Finding) bool {
			return c.Check == "container_interface" && c.Remedy != "" && strings.HasSuffix(n.Problem, c.Remedy) && !strings.Contains(n.Problem, "; ")
		}); same >= 0 {
			(*f)[same].Weight, (*f)[same].Check = api.WeightLoss, "network"
		} else if n.Problem != "" {
			f.add(api.WeightLoss, "network", fmt.Sprintf("network %s: something has changed it, and overlayd cannot repair that: %s", n.Name, n.Problem),
				"its containers on this host may be cut off", "see the log of overlayd; it tries again")
			f.about(n.Name)
		}
		if n.MTU > 0 && !n.MTU.CarriesIPv6() {
			f.add(api.WeightNotice, "mtu_small", fmt.Sprintf("network %s has an MTU of %d, and IPv6 needs %d", n.Name, n.MTU, mtu.MinIPv6),
				"its containers have no IPv6", "raise the MTU of the underlay")
			f.about(n.Name)
		}
		if n.MTUDerived {
			continue
		}
		for _, p := range h.Paths {
			room := p.OverlayMTU
			if n.Sealed {
				room -= mtu.SealLen
			}
			if p.Problem == "" && p.OverlayMTU > 0 && room < n.MTU && slices.Contains(p.Networks, n.Name) {
				f.add(api.WeightRisk, "mtu_fixed", fmt.Sprintf("network %s has the fixed MTU %d, but the path to %s leaves %d", n.Name, n.MTU, h.label(p.Peer), room),
					"overlayd has to split or reject larger packets", fmt.Sprintf("set the MTU of the network to at most %d, or leave it out", room))
				f.about(n.Name)
			}
		}
	}
}

// dropsLast is how long a drop remains a finding. overlayctl drops also shows older drops.
const dropsLast = 30 * time.Second

// drops reports recent drops that normal traffic does not cause.
func (h *Host) drops(f *findings) {
	weights := map[forward.DropReason]string{
		forward.BadChecksum: api.WeightLoss, forward.SendDenied: api.WeightLoss, forward.TAPDown: api.WeightLoss,
		forward.VTEPUnknown: api.WeightRisk, forward.VNIUnknown: api.WeightRisk,
		forward.SealMissing: api.WeightRisk, forward.SealForged: api.WeightRisk,
	}
	for _, d := range h.Drops {
		weight := weights[d.Reason]
		if weight == "" || h.Now.Sub(d.Last) > dropsLast || h.converging(d) {
			continue
		}
		from := ""
		for _, s := range slices.Backward(h.Samples) {
			if s.Reason == d.Reason && s.Network == d.Network && s.Peer.IsValid() {
				from = " from " + h.label(s.Peer)
				if s.Egress {
					from = " to " + h.label(s.Peer)
				}
				break
			}
		}
		what, remedy, _ := strings.Cut(strings.TrimSuffix(d.Reason.Help(), "."), ": ")
		problem := fmt.Sprintf("%d frames%s were dropped as %v", d.Count, from, d.Reason)
		if d.Count == 1 {
			problem = fmt.Sprintf("a frame%s was dropped as %v", from, d.Reason)
		}
		if d.Network != "" {
			problem += " on network " + d.Network
		}
		f.add(weight, d.Reason.String(), problem+": "+what, "", remedy)
		f.about(d.Network)
	}
}

// converging reports whether the drops occurred only because other hosts learned of a network or node slightly earlier.
// Such drops come from cluster nodes and are brief.
func (h *Host) converging(d vtep.DropCount) bool {
	if d.Reason != forward.VNIUnknown && d.Reason != forward.VTEPUnknown || len(h.Nodes) == 0 {
		return false
	}
	const lasting, flood = 10, 200 // seconds with drops; samples
	nodes, seconds, samples := map[netip.Addr]bool{}, map[int64]bool{}, 0
	for a := range h.Nodes {
		nodes[a] = true
	}
	for _, p := range h.Paths {
		for _, c := range p.Candidates {
			nodes[c.Remote] = nodes[p.Peer]
		}
	}
	for _, s := range h.Samples {
		if s.Reason != d.Reason || s.Network != d.Network || h.Now.Sub(s.Time) > dropsLast {
			continue
		} else if !nodes[s.Peer] {
			return false
		}
		seconds[s.Time.Unix()], samples = true, samples+1
	}
	return h.Now.Sub(d.Last) > 2*time.Second || len(seconds) < lasting && samples < flood
}

// features reports features that are enabled but only partly working.
func (h *Host) features(f *findings) {
	for _, x := range h.VTEP.Features {
		if x.On && x.Reason != "" {
			f.add(api.WeightNotice, "feature", "the feature "+x.Name+" does not work everywhere: "+x.Reason, "throughput is lower", "")
		}
	}
}
