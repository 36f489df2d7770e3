package enforce

import (
	"net/netip"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

// Incremental keeps the result of Routed up to date. It edits the sets of peers and named ports in place, because they can have all
// pods of a cluster. The zero value is ready for an update with Reset.
type Incremental struct {
	rules *nft.Ruleset
	sets  map[setID]*nft.Set // they point into rules
}

// setID identifies one family's part of a set of the filter.
type setID struct {
	key  string
	ipv4 bool
}

// Update returns all objects, and the sets whose elements it has edited. It modifies what earlier calls have returned.
func (r *Incremental) Update(c *policy.Incremental, u policy.Update) (all *nft.Ruleset, edited []nft.Set) {
	if u.Reset {
		r.sets = nil
	}
	touched := map[*nft.Set]bool{}
	for e, present := range u.Elements {
		set := r.sets[setID{e.Set, e.Addr().Is4()}]
		if set != nil { // otherwise no isolated subject has this family
			set.Edit(elementOf(set, e.AddrPort), present)
			touched[set] = true
		}
	}
	for set := range touched {
		edited = append(edited, *set)
	}
	if u.Reset || u.Rules {
		r.rebuild(c)
	}
	return r.rules, edited
}

// rebuild derives the rules again, and fills only the sets that are new.
func (r *Incremental) rebuild(c *policy.Incremental) {
	filter, former := c.Filter(), r.sets
	r.rules, r.sets = Routed(filter), map[setID]*nft.Set{}
	if filter == nil {
		return
	}
	ids := map[string]setID{}
	for _, f := range []family{ipv4, ipv6} {
		for key := range filter.Sets {
			ids[f.name("peers_"+key)] = setID{key, f.Is4()}
		}
		for key := range filter.Named {
			ids[f.name("named_"+key)] = setID{key, f.Is4()}
		}
	}
	for i := range r.rules.Sets {
		set := &r.rules.Sets[i]
		id, ofFilter := ids[set.Name]
		if !ofFilter {
			continue
		}
		r.sets[id] = set
		if former[id] != nil {
			*set = *former[id]
			continue
		}
		for _, e := range c.Elements(id.key) {
			if e.Addr().Is4() == id.ipv4 {
				set.Elements[elementOf(set, e)] = ""
			}
		}
	}
}

// elementOf leaves out the port if the set has only addresses.
func elementOf(set *nft.Set, e netip.AddrPort) string {
	address := e.Addr().AsSlice()
	if int(set.KeyType.Bytes) == len(address) {
		return string(address)
	}
	return namedElement(e)
}
