//go:build linux

package route

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// Key names the routes to one destination in one table.
type Key struct {
	Dst   netip.Prefix `json:"to"`
	Table int          `json:"table"`
}

// Entry is a unicast route.
type Entry struct {
	Key
	Hops []Hop
}

// Hop is a next hop of an Entry.
type Hop struct {
	Index   int // of the interface
	Gateway bool
}

// Match returns the index of the interface by which a Flow leaves, and the route that it matches. It ignores SteeringTable.
func Match(c *rtnl.Conn, f Flow) (index int, key Key, err error) {
	index, key, err = match(c, f, 0)
	if key.Table != SteeringTable {
		return index, key, err
	}
	f.mark = UnsteeredMark
	return match(c, f, 0)
}

// match asks for a route by the interface with the index device, or by any if that is 0.
func match(c *rtnl.Conn, f Flow, device int) (index int, key Key, err error) {
	r, err := ask(c, f, device, 0)
	if err != nil {
		return 0, key, err
	}
	flags := uint32(unix.RTM_F_FIB_MATCH)
	if f.Dst.Is4() {
		flags |= unix.RTM_F_LOOKUP_TABLE // IPv6 always reports the table
	}
	entry, err := ask(c, f, device, flags)
	if err != nil {
		return 0, key, err
	}
	key.Table = entry.Table
	key.Dst, err = f.Dst.Prefix(entry.Bits)
	return r.Index, key, err
}

func tableOf(attrs rtnl.Attributes) int {
	if id := attrs[unix.RTA_TABLE]; id != nil {
		return int(binary.NativeEndian.Uint32(id))
	}
	return unix.RT_TABLE_MAIN
}

// Entries returns the unicast routes of all tables but SteeringTable whose destination wanted selects. It resolves nexthop objects.
func Entries(wanted func(netip.Prefix) bool) ([]Entry, error) {
	all, err := nldump.Retry(func() ([]Entry, error) { return entries(wanted) })
	if err != nil {
		return nil, fmt.Errorf("list the routes: %w", err)
	}
	return all, nil
}

func entries(wanted func(netip.Prefix) bool) (all []Entry, err error) {
	objects := map[int]uint32{} // by position in all
	req := nl.NewNetlinkRequest(unix.RTM_GETROUTE, unix.NLM_F_DUMP)
	req.AddData(&nl.RtMsg{})
	err = req.ExecuteIter(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE, func(m []byte) bool {
		msg, dst := nl.DeserializeRtMsg(m), netip.IPv4Unspecified()
		if msg.Type != unix.RTN_UNICAST || msg.Flags&unix.RTM_F_CLONED != 0 || msg.Family != unix.AF_INET && msg.Family != unix.AF_INET6 {
			return true
		}
		attrs := rtnl.Parse(m[unix.SizeofRtMsg:])
		if a, ok := netip.AddrFromSlice(attrs[unix.RTA_DST]); ok {
			dst = a
		} else if msg.Family == unix.AF_INET6 {
			dst = netip.IPv6Unspecified()
		}
		e := Entry{Key: Key{netip.PrefixFrom(dst, int(msg.Dst_len)), tableOf(attrs)}}
		if e.Table == SteeringTable || !wanted(e.Dst) {
			return true
		}
		if oif := attrs[unix.RTA_OIF]; oif != nil {
			e.Hops = []Hop{{int(binary.NativeEndian.Uint32(oif)), hasGateway(attrs)}}
		}
		for b := attrs[unix.RTA_MULTIPATH]; len(b) >= unix.SizeofRtNexthop; {
			hop := nl.DeserializeRtNexthop(b).RtNexthop
			e.Hops = append(e.Hops, Hop{int(hop.Ifindex), hasGateway(rtnl.Parse(b[unix.SizeofRtNexthop:hop.Len]))})
			b = b[hop.Len:]
		}
		if id := attrs[attrNexthop]; id != nil && e.Hops == nil { // with nexthop_compat_mode=0
			objects[len(all)] = binary.NativeEndian.Uint32(id)
		}
		all = append(all, e)
		return true
	})
	for i, id := range objects {
		hops, failed := nexthops(id)
		all[i].Hops, err = hops, cmp.Or(err, failed)
	}
	return all, err
}

func hasGateway(attrs rtnl.Attributes) bool {
	return attrs[unix.RTA_GATEWAY] != nil || attrs[unix.RTA_VIA] != nil
}
