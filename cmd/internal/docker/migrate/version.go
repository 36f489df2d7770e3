package migrate

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// warnOfVersion names the services and containers whose labels raise the cluster version once they are on a network of overlayd.
func (p *planner) warnOfVersion() {
	raise := clusterversion.Raise{From: p.cluster.version, To: convert.MeshRules} // network policy has the same version
	if p.Rollback || raise.From == 0 || raise.From >= raise.To {
		return
	}
	var names []string
	for _, s := range p.affected {
		if hasMeshOption(s.Spec.Labels) || hasPolicy(s.Spec.TaskTemplate.ContainerSpec.Labels) {
			names = append(names, s.Spec.Name)
		}
	}
	for _, c := range p.containers {
		moves := slices.ContainsFunc(p.moves, func(m move) bool { return c.on(m.from.Name) })
		if moves && hasPolicy(c.labels) {
			names = append(names, c.name)
		}
	}
	if len(names) > 0 {
		p.warn("The labels of %s will raise the cluster version from %d to %d. After that, %s.",
			strings.Join(names, ", "), raise.From, raise.To, raise.Effect())
	}
}

// warnOfOverlaps covers the networks that keep a subnet which contains a node, or overlaps a network of the cluster.
func (p *planner) warnOfOverlaps() {
	raise := clusterversion.Raise{From: p.cluster.version, To: convert.MeshRules} // overlapping subnets have the same version
	if p.Rollback || raise.From == 0 || raise.From >= raise.To {
		return
	}
	taken := p.cluster.takenAddresses()
	for _, m := range p.moves {
		if slices.ContainsFunc(m.to.Subnets(), func(s netip.Prefix) bool { return slices.ContainsFunc(taken, s.Overlaps) }) {
			p.warn("The subnet of %s contains a node or overlaps a network of overlayd, which will raise the cluster version "+
				"from %d to %d. After that, %s.", m.to.Name, raise.From, raise.To, raise.Effect())
		}
	}
}

func hasMeshOption(labels map[string]string) bool {
	for key, value := range labels {
		on, _ := strconv.ParseBool(value) // a wrong value sets nothing
		if on && strings.HasPrefix(key, "overlayd.mesh.") {
			return true
		}
	}
	return false
}

func hasPolicy(labels map[string]string) bool {
	_, has := labels[policyfile.IngressLabel]
	return has
}
