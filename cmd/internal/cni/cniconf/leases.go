package cniconf

import (
	"cmp"
	"encoding/json"
	"math/big"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
)

// defaultLeases is where host-local keeps its leases unless the key dataDir says otherwise.
const defaultLeases = "/var/lib/cni/networks"

// Leases says how full one set of ranges of host-local is. A container needs an address of each set.
type Leases struct {
	Dir         string // it has a file for each lease
	First, Last netip.Addr
	Size, Used  uint64
}

// Leases returns the usage of the ranges on this host. It leaves out ranges without both ends, which overlayd does not write.
func (c *List) Leases() (out []Leases) {
	type addresses struct{ RangeStart, RangeEnd netip.Addr }
	var ipam struct {
		Type, DataDir string
		Ranges        [][]addresses
	}
	name, _ := c.keys["name"].(string)
	if json.Unmarshal([]byte(asJSON(c.PTP()["ipam"])), &ipam) != nil || ipam.Type != "host-local" || name == "" {
		return nil
	}
	dir := filepath.Join(cmp.Or(ipam.DataDir, defaultLeases), name)
	files, _ := os.ReadDir(dir) // there is none before the first container
	for _, set := range ipam.Ranges {
		lacksEnd := func(r addresses) bool { return !r.RangeStart.IsValid() || r.RangeEnd.Less(r.RangeStart) }
		if len(set) == 0 || slices.ContainsFunc(set, lacksEnd) {
			continue
		}
		l, size := Leases{Dir: dir, First: set[0].RangeStart, Last: set[len(set)-1].RangeEnd}, big.NewInt(int64(len(set)))
		for _, r := range set {
			size.Add(size, number(r.RangeEnd)).Sub(size, number(r.RangeStart))
		}
		for _, f := range files {
			a, err := netip.ParseAddr(f.Name())
			if err == nil && slices.ContainsFunc(set, func(r addresses) bool { return !a.Less(r.RangeStart) && !r.RangeEnd.Less(a) }) {
				l.Used++
			}
		}
		if size.BitLen() <= 32 { // larger ones do not fill up
			l.Size = size.Uint64()
			out = append(out, l)
		}
	}
	return out
}
