package vtep

import (
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
)

// setPolicy passes the policy of a spec to the sandbox. Call it after detaching and before attaching, so that no container is
// without its rules.
func (n *network) setPolicy(spec *NetworkSpec) {
	p := sandbox.Policy{Filter: spec.Policy, Subnets: n.cfg.Subnets, Released: spec.Released}
	if p.Filter != nil {
		p.MACs = make(map[string][]addr.MAC, len(spec.Attachments))
		for _, i := range n.sandbox.All() { // for those in spec.Keep
			p.MACs[i.ID] = append(slices.Clip(i.Permit.MACs), i.MAC)
		}
		for _, a := range spec.Attachments {
			p.MACs[a.ID] = append(slices.Clip(a.Permit.MACs), a.MAC)
		}
	}
	n.sandbox.SetPolicy(p)
}

// ignoreOldDenials takes the baseline of the counters of a new network, which may be nil. They may be those of an earlier process.
func (c *counters) ignoreOldDenials(n *network) {
	if n != nil && n.sandbox != nil {
		counts, _ := n.sandbox.Filter.Drops() // after an error, older drops count as new ones
		n.policyDrops.sinceRules(counts)
	}
}

// countDenied adds the new drops by network policy to the network's counters.
func (c *counters) countDenied(n *network) {
	if n.sandbox == nil {
		return
	}
	counts, err := n.sandbox.Filter.Drops()
	if err != nil {
		c.log.Debug("cannot read the drop counters of network policy", "network", n.cfg.Name, "error", err)
		return
	}
	c.addDrops(n, n.policyDrops.sinceRules(counts))
}

// Denials returns what the policies of a network have recently denied on this host.
func (v *VTEP) Denials(network string) ([]enforce.Denial, error) {
	n, err := v.list.named(network)
	if err != nil || n.sandbox == nil {
		return nil, err
	}
	return n.sandbox.Filter.Denials()
}
