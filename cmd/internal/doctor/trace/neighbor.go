package trace

import (
	"cmp"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// checkNeighbors moves a loss on a bridge to the sender, if that has the wrong MAC address for its next hop.
func (t *Track) checkNeighbors(f *Fate, seen leg) {
	undelivered := verdict.Is(f.End, cause.StepBridgeNoPort) || cause.Of(f.End).ID == cause.StepBridge
	if !undelivered {
		return
	}
	sent := seen.first(func(s *sighting) bool {
		return s.out && s.srcMAC == s.device.mac && s.dstMAC.String() == cause.Of(f.End).MAC()
	})
	if sent == nil {
		return
	}
	var entry *netlink.Neigh
	sent.device.place.in(func() {
		if way := routeBy(sent.handled(), nil, sent.device); way != nil {
			entry = neighbor(sent.device, cmp.Or(way.Gateway, way.To))
		}
	})
	if s := t.observer.staleNeighbor(sent, entry); s != nil {
		s.KernelReason = f.End.KernelReason
		f.End = t.at(sent.device.place.Name, s)
	}
}

// staleNeighbor returns the step for a frame that a neighbour entry has misdirected, or nil. entry may be nil.
func (o *Observer) staleNeighbor(sent *sighting, entry *netlink.Neigh) *overlaydv1.Step {
	bridge := sent.device.segment()
	if bridge == nil || entry == nil || !slices.Equal([]byte(entry.HardwareAddr), sent.dstMAC[:]) {
		return nil
	}
	hop := scan.Address(entry.IP)
	owners := slices.DeleteFunc(o.owners(hop), func(d *device) bool { return d.segment() != bridge })
	if len(owners) != 1 || owners[0].mac == sent.dstMAC {
		return nil
	}
	s := verdict.Drops(cause.StepStaleOnBridge, cause.Args{
		"what": sent.role, "wrong": sent.dstMAC, "hop": hop, "mac": owners[0].mac, "static": entry.State&netlink.NUD_PERMANENT != 0,
		"device": sent.device.Name, "enter": sent.device.place.command(""),
		"bridge": bridge.Name, "own": owners[0] == bridge, "enter_bridge": bridge.place.command(""),
	})
	s.Reply = sent.role == reply
	return s
}

// segment returns the bridge that gets the frames of a device, or nil.
func (d *device) segment() *device {
	switch {
	case d.Kind == "bridge":
		return d
	case d.peer != nil:
		return d.peer.bridge
	}
	return nil
}
