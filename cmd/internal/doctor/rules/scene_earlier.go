package rules

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The functions in this file connect a loss with the findings of earlier rules.

// subjects returns the scene's container, and the addresses and containers of the largest flows.
func (c *scene) subjects(b batch) (out []string) {
	const flows = 8
	for _, l := range c.in.Links {
		if a := l.Address(); a.IsValid() && c.in.Role == facts.Container {
			out = append(out, a.Addr().String())
		}
	}
	b = b[:min(len(b), flows)]
	for _, d := range b {
		if d.Source.IsValid() {
			out = append(out, d.Source.String(), d.Destination.String())
		}
	}
	out = append(out, c.containersOf(b)...)
	slices.Sort(out)
	return slices.Compact(out)
}

// containersOf returns the names of the scene's container, and of this host's containers that have sent some packets or should get them.
func (c *scene) containersOf(b batch) (names []string) {
	if c.in.Role == facts.Container {
		names = append(names, c.in.Name)
	}
	for _, d := range b {
		for _, n := range []*facts.Namespace{c.containers[d.Source], c.containers[d.Destination]} {
			if n != nil {
				names = append(names, n.Name)
			}
		}
	}
	return names
}

// earlier returns a finding about the scene's container, or about a container of these flows, that explains a loss. That finding
// then lists effect as its consequence.
func (c *scene) earlier(effect cause.Checker, b batch) *overlaydv1.Finding {
	names := c.containersOf(b)
	for _, f := range c.r.Findings {
		ofContainer := cause.CheckOf(f).OfContainer() && !cause.HasCheck(f, cause.ContainerMTU) && about(f, names...)
		ofNetwork := cause.HasCheck(f, cause.Network) && c.in.Managed
		if !ofContainer && !ofNetwork {
			continue
		}
		addEffect(f, effect)
		return f
	}
	return nil
}

// known reports whether there is an earlier finding. The drops confirm it.
func (c *scene) known(effect cause.Checker, b batch) bool {
	f := c.earlier(effect, b)
	if f != nil && len(b) > 0 {
		confirm(f, c.weigh(b, false))
	}
	return f != nil
}

// follows is report.explained for drops, which confirm the finding that explains them.
func (c *scene) follows(effect cause.Checker, b batch, causes ...cause.Checker) bool {
	if f := withCheck(c.r.Findings, causes...); f != nil {
		confirm(f, c.weigh(b, false))
	}
	return c.r.explained(effect, causes...)
}
