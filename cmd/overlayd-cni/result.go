package main

import (
	"cmp"
	"net"
	"slices"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// previous returns the prevResult of a configuration; an empty result if there is none.
func previous(c *config) (*current.Result, error) {
	if c.RawPrevResult == nil {
		return &current.Result{CNIVersion: current.ImplementedSpecVersion}, nil
	}
	// The library's conversions follow the pointers in these lists unchecked.
	for _, key := range []string{"interfaces", "ips", "routes"} {
		if list, _ := c.RawPrevResult[key].([]any); slices.Contains(list, nil) {
			return nil, types.NewError(types.ErrDecodingFailure, "prevResult cannot be read", key+" contains null")
		}
	}
	err := version.ParsePrevResult(&c.PluginConf)
	var prev *current.Result
	if err == nil {
		prev, err = current.NewResultFromResult(c.PrevResult)
	}
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "prevResult cannot be read", err.Error())
	}
	return prev, nil
}

// merge adds this plugin's result to that of the plugins before it in the chain. Its DNS server comes first: no other knows the
// names of containers.
func merge(prev, own *current.Result) *current.Result {
	for _, ip := range own.IPs {
		ip.Interface = current.Int(*ip.Interface + len(prev.Interfaces))
	}
	return &current.Result{
		CNIVersion: own.CNIVersion,
		Interfaces: slices.Concat(prev.Interfaces, own.Interfaces),
		IPs:        slices.Concat(prev.IPs, own.IPs),
		Routes:     slices.Concat(prev.Routes, own.Routes),
		DNS: types.DNS{
			Nameservers: union(own.DNS.Nameservers, prev.DNS.Nameservers),
			Domain:      cmp.Or(own.DNS.Domain, prev.DNS.Domain),
			Search:      union(own.DNS.Search, prev.DNS.Search),
			Options:     union(prev.DNS.Options, own.DNS.Options), // the last ndots counts
		},
	}
}

// union returns a, and then the elements of b that a lacks.
func union(a, b []string) []string {
	return slices.Concat(a, slices.DeleteFunc(slices.Clone(b), func(s string) bool { return slices.Contains(a, s) }))
}

// result builds the CNI result from the interface's addresses and default routes.
func result(e *overlaydv1.Endpoint, a *skel.CmdArgs) (*current.Result, error) {
	out := &current.Result{CNIVersion: current.ImplementedSpecVersion, Interfaces: []*current.Interface{{
		Name: e.GetInterface(), Mac: e.GetMac(), Mtu: int(e.GetMtu()), Sandbox: a.Netns,
	}}}
	return out, withLink(a.Netns, e.GetInterface(), func(l netlink.Link) error {
		return cmp.Or(describe(out, l, unix.AF_INET, e.GetIps()), describe(out, l, unix.AF_INET6, e.GetIps()))
	})
}

// describe adds the address of one family, if there is one, and its default route.
func describe(out *current.Result, l netlink.Link, family int, ips []string) error {
	addresses, err := nldump.Addresses(l, family)
	if err != nil {
		return err
	}
	addresses = slices.DeleteFunc(addresses, func(a netlink.Addr) bool { return !slices.Contains(ips, a.IP.String()) })
	if len(addresses) == 0 {
		return nil
	}
	c := &current.IPConfig{Interface: current.Int(0), Address: *addresses[0].IPNet}
	out.IPs = append(out.IPs, c)
	everything := net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}
	if family == unix.AF_INET {
		everything = net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}
	}
	routes, err := nldump.Routes(l, family)
	if err != nil {
		return err
	}
	for _, r := range routes {
		if r.Gw != nil && (r.Dst == nil || r.Dst.String() == everything.String()) {
			c.Gateway = r.Gw
			out.Routes = append(out.Routes, &types.Route{Dst: everything, GW: r.Gw})
		}
	}
	return nil
}
