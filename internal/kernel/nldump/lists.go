package nldump

import "github.com/vishvananda/netlink"

// Links is netlink.LinkList with Retry.
func Links() ([]netlink.Link, error) {
	return Retry(netlink.LinkList)
}

// Addresses is netlink.AddrList with Retry.
func Addresses(l netlink.Link, family int) ([]netlink.Addr, error) {
	return Retry(func() ([]netlink.Addr, error) { return netlink.AddrList(l, family) })
}

// Routes is netlink.RouteList with Retry.
func Routes(l netlink.Link, family int) ([]netlink.Route, error) {
	return Retry(func() ([]netlink.Route, error) { return netlink.RouteList(l, family) })
}

// FilteredRoutes is netlink.RouteListFiltered with Retry.
func FilteredRoutes(family int, filter *netlink.Route, mask uint64) ([]netlink.Route, error) {
	return Retry(func() ([]netlink.Route, error) { return netlink.RouteListFiltered(family, filter, mask) })
}

// Neighbors is netlink.NeighList with Retry.
func Neighbors(index, family int) ([]netlink.Neigh, error) {
	return Retry(func() ([]netlink.Neigh, error) { return netlink.NeighList(index, family) })
}

// Rules is netlink.RuleList with Retry.
func Rules(family int) ([]netlink.Rule, error) {
	return Retry(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
}

// Qdiscs is netlink.QdiscList with Retry.
func Qdiscs(l netlink.Link) ([]netlink.Qdisc, error) {
	return Retry(func() ([]netlink.Qdisc, error) { return netlink.QdiscList(l) })
}

// Filters is netlink.FilterList with Retry.
func Filters(l netlink.Link, parent uint32) ([]netlink.Filter, error) {
	return Retry(func() ([]netlink.Filter, error) { return netlink.FilterList(l, parent) })
}

// IPsecPolicies is netlink.XfrmPolicyList with Retry.
func IPsecPolicies(family int) ([]netlink.XfrmPolicy, error) {
	return Retry(func() ([]netlink.XfrmPolicy, error) { return netlink.XfrmPolicyList(family) })
}

// IPsecStates is netlink.XfrmStateList with Retry.
func IPsecStates(family int) ([]netlink.XfrmState, error) {
	return Retry(func() ([]netlink.XfrmState, error) { return netlink.XfrmStateList(family) })
}
