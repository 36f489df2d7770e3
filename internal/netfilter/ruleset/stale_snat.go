package ruleset

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
)

// Other programs masquerade too, so an entry alone does not show whether its SNAT is stale. It is if two versions of a network's
// rules disagree about its flow, and the entry does not follow the newer one. If overlayd stops masquerading a flow that
// another program masquerades too, the entry goes once without need.

// snatRules says which flows a version of a network masquerades. It mirrors masqueradeEgress, masqueradeIngress and masqueradeRouted.
// The zero value stands for missing rules.
type snatRules struct {
	subnets prefixes
	egress  prefixes // the sources that are masqueraded when they leave the networks
	hairpin prefixes // the sources that are masqueraded to any container

	// A flow into the network keeps its source if that is in keptSources, or if its destination is in keptTargets.
	keptSources, keptTargets prefixes
}

func snatRulesOf(n *Network) *snatRules {
	r := new(snatRules)
	r.subnets.addAll(n.Subnets)
	for _, a := range n.Host {
		r.keptSources.addAddress(a)
	}
	if n.Routed != nil {
		r.addRouted(n)
		return r
	}
	r.egress.addAll(n.Subnets)
	r.hairpin.addAll(n.Subnets)
	r.hairpin.add(localnet)
	for a, aside := range asideByContainer(n) {
		if !aside {
			r.keptTargets.addAddress(a)
		}
	}
	return r
}

func (r *snatRules) addRouted(n *Network) {
	if n.masquerades() {
		r.egress.addAll(n.Routed.Blocks)
	}
	r.keptSources.addAll(n.Routed.Allowed)
	r.keptTargets.addAll(n.Routed.Blocks) // these flows leave by a veth
	if n.Routed.Router {
		r.keptTargets.addAll(n.Subnets)
	}
}

// masquerades decides for a flow that does not end at the host. leaves means that its destination is on no network.
func (r *snatRules) masquerades(from, to netip.Addr, leaves bool) bool {
	if leaves {
		return r.egress.contain(from)
	}
	if !r.subnets.contain(to) || r.keptSources.contain(from) {
		return false
	}
	return r.hairpin.contain(from) || !r.keptTargets.contain(to)
}

// asideByContainer tells for each of Containers whether it is in Aside.
func asideByContainer(n *Network) map[netip.Addr]bool {
	aside := make(map[netip.Addr]bool, len(n.Containers))
	for _, a := range n.Containers {
		aside[a] = false
	}
	for _, a := range n.Aside {
		aside[a] = true
	}
	return aside
}

// changesSNAT reports whether two versions of a network may disagree about a flow. Containers that come and go do not count: a new one
// has no flows, and changes.gone has the others.
func changesSNAT(was, is *Network) bool {
	if was.Routed != nil && is.Routed != nil {
		a, b := was.Routed, is.Routed
		samePrefixes := slices.Equal(a.Blocks, b.Blocks) && slices.Equal(a.Allowed, b.Allowed)
		return !samePrefixes || a.Router != b.Router || a.Egress != b.Egress
	}
	if slices.Equal(was.Aside, is.Aside) {
		return false
	}
	before := asideByContainer(was)
	for a, aside := range asideByContainer(is) {
		if wasAside, stayed := before[a]; stayed && wasAside != aside {
			return true
		}
	}
	return false
}

// noteSNAT records the networks whose SNAT rules have changed.
func (c *changes) noteSNAT(before, after []Network) {
	byDevice := make(map[string]*Network, len(before))
	for i := range before {
		byDevice[before[i].Device] = &before[i]
	}
	for i := range after {
		if was := byDevice[after[i].Device]; was != nil && changesSNAT(was, &after[i]) {
			c.snat[was.Device] = append(c.snat[was.Device], was)
		}
	}
}

// snatChange has the present rules of a network, and those under which flows may have begun.
type snatChange struct {
	now    *snatRules
	before []*snatRules
}

// addSNATChange files the change of a network, if it has one, under each of its subnets.
func (fc *flowChecker) addSNATChange(n *Network) {
	var before []*snatRules
	if fc.gap {
		before = append(before, new(snatRules))
	}
	for _, was := range fc.snat[n.Device] {
		before = append(before, snatRulesOf(was))
	}
	if len(before) == 0 {
		return
	}
	change := &snatChange{snatRulesOf(n), before}
	for _, s := range n.Subnets {
		fc.snatChanges[s.Masked()] = change
	}
}

// wrongSNAT reports whether a flow is masqueraded, or not, as only earlier rules had it.
func (fc *flowChecker) wrongSNAT(f ctflow.Flow) bool {
	from, to := f.Original.Src.Addr(), f.Reply.Src.Addr()
	subnet := fc.subnets.find(to)
	leaves := !subnet.IsValid()
	if leaves {
		subnet = fc.subnets.find(from)
	}
	change := fc.snatChanges[subnet]
	if change == nil || fc.local.contain(to) {
		return false
	}
	masqueraded := f.Reply.Dst.Addr() != from
	agrees := func(r *snatRules) bool { return r.masquerades(from, to, leaves) == masqueraded }
	return !agrees(change.now) && slices.ContainsFunc(change.before, agrees)
}
