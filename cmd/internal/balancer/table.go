package balancer

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/sidecar"
	"github.com/overlayd/overlayd/internal/ctflow"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/vtep/link"
)

// tablePrefix begins the name of each table, which is of the family inet. The VNI of the network follows.
const tablePrefix = "overlayd-services-"

// table maintains one table in one network namespace.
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
	repaired := s == t.applied && change != nft.Unchanged
	if repaired || s.strands(t.applied) {
		if err := t.ns.Do(func() error { return s.deleteStale(t.applied) }); err != nil {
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

// strands reports whether flows that began under old may now be pinned to the wrong replica.
func (s *spec) strands(old *spec) bool {
	if old == nil || old == s {
		return old == nil && len(s.pools) > 0
	}
	for t, was := range old.pools {
		if now, ok := s.pools[t]; !ok || !includes(now.backends, was.backends) || !includes(now.members, was.members) {
			return true
		}
	}
	return len(s.pools) > len(old.pools)
}

// includes reports whether all has the elements of some, in the same order.
func includes(all, some []netip.Addr) bool {
	for _, a := range all {
		if len(some) > 0 && some[0] == a {
			some = some[1:]
		}
	}
	return len(some) == 0
}

// deleteStale deletes the conntrack entries that pin a flow to the wrong replica, or to none. The next packet is balanced
// again. An established TCP connection stays for as long as its replica exists, because another one would reset it.
func (s *spec) deleteStale(old *spec) error {
	old = cmp.Or(old, s)
	ingress := cmp.Or(s.subnet, old.subnet)
	own := sync.OnceValues(net.InterfaceAddrs)
	isLocal := func(a netip.Addr) bool {
		all, _ := own() // without them such flows stay
		return slices.ContainsFunc(all, func(x net.Addr) bool { return strings.HasPrefix(x.String(), a.String()+"/") })
	}
	_, err := ctflow.Delete(func(f ctflow.Flow) bool {
		t, to := target{address: f.Original.Dst.Addr()}, f.Reply.Src.Addr()
		if ingress.IsValid() {
			t = target{protocol: f.Original.Protocol, port: f.Original.Dst.Port()}
		}
		p, is := s.pools[t]
		switch was, known := old.pools[t]; {
		case !is && !known:
			return false
		case ingress.IsValid() && !ingress.Contains(to): // it began before the port was published, or is for another host
			return is && t.protocol == unix.IPPROTO_UDP && isLocal(f.Original.Dst.Addr())
		case f.Original.Protocol == unix.IPPROTO_TCP && f.Replied:
			return is && !slices.Contains(p.members, to) && slices.Contains(was.members, to)
		}
		return !slices.Contains(p.backends, to)
	})
	return err
}

// prune deletes the tables of the calling thread's namespace, except those to keep.
func prune(keep func(name string) bool) error {
	conn, chains, err := nft.ListChains()
	if err != nil {
		return nil // a kernel without nftables has no tables
	}
	defer conn.Close()
	for _, c := range chains {
		if strings.HasPrefix(c.Table.Name, tablePrefix) && !keep(c.Table.Name) {
			err = errors.Join(err, nft.Delete(c.Table.Family, c.Table.Name))
		}
	}
	return err
}

// Uninstall removes the rules in the host's namespace.
func Uninstall() error { return prune(func(string) bool { return false }) }
