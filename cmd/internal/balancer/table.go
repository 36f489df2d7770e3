package balancer

import (
	"github.com/google/nftables"

	"github.com/overlayd/overlayd/cmd/internal/sidecar"
	"github.com/overlayd/overlayd/internal/ctflow"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/vtep/link"
)

// tablePrefix begins the name of each table, which is of the family inet. The VNI of the network follows.
const tablePrefix = "overlayd-services-"

// table maintains one table in a container's network namespace.
type table struct {
	ns      *link.Namespace
	nft     *nft.Table
	applied *spec // nil before the first Apply
}

func openTable(key sidecar.Key, ns *link.Namespace) (sidecar.Worker[*spec], error) {
	t, err := nft.Open(nftables.TableFamilyINet, key.Name)
	if err != nil {
		return nil, err
	}
	return &table{ns: ns, nft: t}, nil
}

func (t *table) Apply(s *spec) error {
	change, err := t.nft.Apply(&s.rules)
	if err != nil {
		return err
	}
	var old *balance.Services
	if t.applied != nil {
		old = &t.applied.Services
	}
	if repaired := s == t.applied && change != nft.Unchanged; repaired || s.Strands(old) {
		// A container has no published ports, so its own addresses do not count.
		if err := t.ns.Do(func() error { _, err := ctflow.Delete(s.Stale(old, nil)); return err }); err != nil {
			return err
		}
	}
	t.applied = s
	return nil
}

func (t *table) Close(remove bool) {
	if remove {
		_ = t.Apply(new(spec)) // the namespace may be being deleted
	}
	_ = t.nft.Close() // nothing is pending
}
