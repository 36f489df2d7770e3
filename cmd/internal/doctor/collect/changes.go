package collect

import (
	"maps"
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// identity tells which namespaces of two scans are the same.
type identity struct {
	inode uint64
	name  string
}

// identityOf falls back on the name, because a namespace whose file is not visible has no inode.
func identityOf(n *facts.Namespace) identity {
	if n.Inode == 0 {
		return identity{name: n.Name}
	}
	return identity{inode: n.Inode}
}

// markChanging compares a scan with a later one.
func markChanging(before, after []*facts.Namespace) {
	later := map[identity]*facts.Namespace{}
	for _, n := range after {
		later[identityOf(n)] = n
	}
	for _, n := range before {
		l := later[identityOf(n)]
		n.Changing = l == nil || !maps.Equal(configuration(n), configuration(l))
		if l != nil {
			n.Neighbors, n.FDB = l.Neighbors, l.FDB // the probes have made the kernel resolve addresses
		}
		// A bridge's address changes with its ports. The rules compare it with neighbour entries, so both must be of one time.
		for i := range n.Links {
			if now := l.Link(n.Links[i].Index); now != nil && now.Kind == "bridge" {
				n.Links[i].MAC = now.MAC
			}
		}
	}
}

// configuration returns what a starting or stopping program changes. Outside containers that is only what belongs to tunnels, so
// that a host's other containers do not hide their faults.
func configuration(n *facts.Namespace) map[any]bool {
	type device struct {
		index, master, mtu   int
		up, carrier, blocked bool
		address              netip.Prefix
	}
	out := map[any]bool{}
	counts := func(index int) bool {
		l := n.Link(index)
		return n.Role == facts.Container || l != nil && l.VXLAN != nil
	}
	for _, l := range n.Links {
		out[device{l.Index, l.Master, l.MTU, l.Up, l.Carrier, l.Blocked, l.Address()}] = counts(l.Index)
	}
	for _, r := range n.Routes {
		out[r] = counts(r.Link) && !r.Dst.Addr().IsLinkLocalUnicast()
	}
	for _, e := range n.Neighbors {
		out[e] = counts(e.Link) && e.Static()
	}
	for _, e := range n.FDB {
		out[e] = e.Static
	}
	maps.DeleteFunc(out, func(_ any, counts bool) bool { return !counts })
	return out
}
