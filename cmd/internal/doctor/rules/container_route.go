package rules

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = register(containers, containerRoute)

// containerRoute reports containers whose replies the host routes to another device than their bridge.
func containerRoute(s *facts.Snapshot, r *report) {
	var victims groups[attachment]
	for _, a := range attachments(s) {
		if a.outside.Role != facts.Host || a.bridge == nil || !leadsToContainers(&s.Host, a.bridge) {
			continue
		}
		for _, own := range a.inner.Addresses {
			victims.add(returnFault(&s.Host, a.bridge, own.Addr()), a)
		}
	}
	for found, containers := range victims.all {
		// The overlap was a risk, and this is what has come of it.
		overlap := slices.IndexFunc(r.Findings, func(f *overlaydv1.Finding) bool {
			pair := []string{cause.Of(f).Bridge(), cause.Of(f).Device()}
			sameDevices := slices.Contains(pair, found.Bridge()) && slices.Contains(pair, found.Device())
			return cause.Of(f).ID == cause.SubnetOverlap && sameDevices
		})
		f := r.addFor(*found, containers)
		if overlap >= 0 {
			f.Check = r.Findings[overlap].Check // its released name
			r.Findings = slices.Delete(r.Findings, overlap, overlap+1)
		}
	}
}

func returnFault(host *facts.Namespace, bridge *facts.Link, to netip.Addr) cause.Cause {
	connected := slices.ContainsFunc(host.Routes, func(x facts.Route) bool { return x.Link == bridge.Index && x.Dst.Contains(to) })
	if !connected || !to.IsGlobalUnicast() { // see containerGateway
		return cause.Cause{}
	}
	best := bestRoute(host, to)
	device := host.Link(best.Link)
	if device == nil || device == bridge {
		return cause.Cause{}
	}
	return cause.ContainerRoute.With(args{
		"route":  describeRoute(host, *best),
		"prefix": best.Dst,
		"device": device.Name,
		"bridge": bridge.Name,
	})
}
