package hostfacts

import (
	"encoding/binary"
	"fmt"
	"io/fs"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// Neighbors is the state of the kernel's neighbour table for one family. All network namespaces share it.
type Neighbors struct {
	Name           string // arp_cache or ndisc_cache
	Entries, Limit uint32
	Overflows      uint64 // failed allocations of an entry
}

// Attributes of RTM_NEWNEIGHTBL (NDTA_NAME and others), and field offsets in them (include/uapi/linux/neighbour.h).
const (
	attrName, attrThresh3, attrConfig, attrStats = 1, 4, 5, 7

	configEntries  = 4  // in struct ndt_config
	statsTableFull = 80 // in struct ndt_stats
)

// ReadNeighbors returns the tables of IPv4 and IPv6.
func ReadNeighbors() (out []Neighbors, err error) {
	const header = 4 // struct ndtmsg
	var conn rtnl.Conn
	defer conn.Close()
	answers, err := conn.Dump(unix.RTM_GETNEIGHTBL, make([]byte, header)) // of all families
	if err != nil {
		return nil, fmt.Errorf("read the neighbour tables: %w", err)
	}
	for _, a := range answers {
		attrs := rtnl.Parse(a[min(header, len(a)):])
		n := Neighbors{Name: unix.ByteSliceToString(attrs[attrName]), Limit: attrs.Uint32(attrThresh3)}
		config, stats := attrs[attrConfig], attrs[attrStats]
		if len(config) < configEntries+4 || n.Limit == 0 { // the message about a single device has no ndt_config
			continue
		}
		n.Entries = binary.NativeEndian.Uint32(config[configEntries:])
		if len(stats) >= statsTableFull+8 {
			n.Overflows = binary.NativeEndian.Uint64(stats[statsTableFull:])
		}
		if n.nearlyFull() {
			n.Entries -= min(n.Entries, permanent(n.family()))
		}
		out = append(out, n)
	}
	return out, nil
}

// nearlyFull reports whether the table is worth a finding.
func (n Neighbors) nearlyFull() bool {
	return uint64(n.Entries)*100 >= uint64(n.Limit)*nearlyFull
}

// permanent returns how many entries of this namespace are permanent. These do not count towards the limit.
func permanent(family int) (count uint32) {
	all, err := nldump.Neighbors(0, family)
	if err != nil {
		return 0
	}
	for _, n := range all {
		if n.State&netlink.NUD_PERMANENT != 0 {
			count++
		}
	}
	return count
}

func (n Neighbors) family() int {
	if n.Name == "ndisc_cache" {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}

// raise returns the fix that gives the table four times its size.
func (n Neighbors) raise(root fs.FS) fix.Fix {
	limit := "net.ipv4.neigh.default.gc_thresh3"
	if n.family() == netlink.FAMILY_V6 {
		limit = "net.ipv6.neigh.default.gc_thresh3"
	}
	return fix.Sysctl(root, limit, 4*uint64(n.Limit))
}

func (s *State) neighbors(root fs.FS) (out []Finding) {
	if count := s.Lost[NeighborsDropped]; count > 0 {
		var all fix.Fix
		for _, n := range s.Neighbors {
			all = all.And(n.raise(root))
		}
		out = append(out, Finding{
			Check: NeighborsDropped, Lost: true, Remedy: "raise the limits: " + all.String(),
			Problem: fmt.Sprintf("the kernel's neighbour table was full %d times, so packets to new neighbours were dropped", count),
		})
	}
	for _, n := range s.Neighbors {
		if n.Limit > 0 && n.nearlyFull() {
			return append(out, Finding{
				Check: NeighborsFull,
				Problem: fmt.Sprintf("the kernel's neighbour table %s is %d %% full, with %d of %d entries",
					n.Name, uint64(n.Entries)*100/uint64(n.Limit), n.Entries, n.Limit),
				Effect: "this host and its containers cannot reach new neighbours when it is full",
				Remedy: "raise the limit: " + n.raise(root).String(),
			})
		}
	}
	return out
}
