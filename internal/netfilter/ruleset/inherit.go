package ruleset

import (
	"net/netip"
	"slices"
)

// inheritance has the encrypted subnets that only the kernel knows. They come from the dump that precedes the first write, so a dump
// that fails cannot open one.
type inheritance struct {
	read    bool
	subnets []netip.Prefix
}

// extend returns the encrypted subnets of c, with the inherited ones. have is what the kernel has now.
func (i *inheritance) extend(c *Cluster, have *routing) []netip.Prefix {
	if !c.Inherit {
		return c.Encrypted
	}
	if !i.read {
		inKernel, _ := have.encrypted()
		i.subnets = slices.DeleteFunc(inKernel, func(p netip.Prefix) bool { return slices.Contains(c.Encrypted, p) })
		i.read = true
	}
	all := slices.Concat(c.Encrypted, i.subnets)
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// applies reports whether there are inherited subnets, or may be.
func (i *inheritance) applies(c *Cluster) bool {
	return c.Inherit && (!i.read || len(i.subnets) > 0)
}
