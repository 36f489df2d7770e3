package rules

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = register(containers, containerLink)

// containerLink reports a container whose veth pair or bridge carries nothing.
func containerLink(s *facts.Snapshot, r *report) {
	routed := map[int]bool{}
	for _, x := range s.Host.Routes {
		routed[x.Link] = routed[x.Link] || x.Dst.Addr().IsGlobalUnicast()
	}
	var victims groups[attachment]
	for _, a := range attachments(s) {
		victims.add(linkFault(a, routed[a.outer.Index]), a)
	}
	for found, containers := range victims.all {
		r.addFor(*found, containers)
	}
}

func linkFault(a attachment, routed bool) cause.Cause {
	down := func(l *facts.Link) cause.Cause {
		return cause.ContainerLink.With(args{"kind": l.Kind, "place": a.where(l), "device": l.Name, "enter": inside(a.outside)})
	}
	byCilium := strings.HasPrefix(a.outer.Name, "lxc") // it redirects by BPF
	switch {
	case !a.inner.Up:
		return cause.ContainerLinkInterface.With(args{"device": a.inner.Name})
	case !a.outer.Up:
		return down(a.outer)
	case a.bridge == nil && a.outside.Role == facts.Host && (routed || byCilium):
	case a.bridge == nil:
		return cause.ContainerLinkDetached.With(args{"place": a.where(a.outer)})
	case a.bridge.Kind != "bridge":
	case !a.bridge.Up:
		return down(a.bridge)
	case a.outer.Blocked:
		return cause.ContainerLinkBlocked.With(args{"device": a.outer.Name, "place": a.where(a.bridge), "enter": inside(a.outside)})
	}
	return cause.Cause{}
}
