package rules

import (
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/dataplane/header"
)

var _ = register(containers, containerMTU)

// containerMTU reports a container whose MTU exceeds that of its veth's other end, or of the tunnel on its bridge. Neither sends an
// ICMP error.
func containerMTU(s *facts.Snapshot, r *report) {
	var victims ordered[*facts.Link, attachment]
	tunnelOf := map[*facts.Link]*facts.Link{}
	for _, t := range allTunnels(s) {
		if bridge := t.in.Link(t.Master); bridge != nil {
			tunnelOf[bridge] = t.Link
		}
	}
	for _, a := range attachments(s) {
		for _, narrow := range []*facts.Link{a.outer, tunnelOf[a.bridge]} {
			tooWide := narrow != nil && a.inner.MTU > narrow.MTU+header.VLANLen
			if tooWide && (a.bridge == nil || !clamped(a.outside, bridged(a.bridge), narrow.MTU, a.bridge.MTU)) {
				victims.add(narrow, a)
				break
			}
		}
	}
	for narrow, containers := range victims.all {
		a := containers[0]
		r.addFor(cause.ContainerMTU.With(args{
			"mtu": a.inner.MTU, "narrow": a.where(narrow), "size": narrow.MTU, "enter": inside(a.container), "device": a.inner.Name,
		}), containers)
	}
}
