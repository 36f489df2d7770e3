package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/containernetworking/cni/pkg/invoke"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// On a routed network each host has a block of addresses. The plugins of the CNI project connect containers to their host and choose
// addresses in its block, without overlayd. The host itself is an endpoint of the network that may use the whole block, and routes.

const (
	// hostNamespace is the network namespace of the host.
	hostNamespace = "/proc/1/ns/net"
	// routedDevice begins the name of the host's interface; the VNI follows.
	routedDevice = "ovr-"
	// routedVersion is the version of CNI that a routed network gets if its plugins know it.
	routedVersion = "1.0.0"
	// Of the prefix length of a block: a subnet has at least 16 blocks, of 16 to 256 addresses.
	blocksBits, largestBlock, smallestBlock = 4, 24, 28
)

// routedPlugins are those of the CNI project that a routed network needs.
var routedPlugins = []string{"ptp", "host-local", "portmap"}

// routed is what `cni install` was asked for.
type routed struct {
	on    bool
	block string // "" = one that is free
	netns string
}

// routedPart is what a host has of a routed network.
type routedPart struct {
	subnet, block netip.Prefix
	host          *overlaydv1.Endpoint
}

// install gives this host a block of a routed network, which it returns, and has the list use it.
func (r routed) install(ctx context.Context, c *api.Client, n *overlaydv1.ClusterNetwork, list *conflist, folders []string) (netip.Prefix, error) {
	versions, err := routedVersions(ctx, folders)
	if err == nil {
		err = list.replace(cniType, "ptp", "network", "socket", "capabilities")
	}
	if err != nil {
		return netip.Prefix{}, err
	}
	p, err := r.takePart(ctx, c, n)
	if err != nil {
		return netip.Prefix{}, err
	}
	p.configure(list, versions)
	return p.block, nil
}

// takePart makes this host an endpoint of a routed network, with a block. What it has already stays.
func (r routed) takePart(ctx context.Context, c *api.Client, n *overlaydv1.ClusterNetwork) (*routedPart, error) {
	p := new(routedPart)
	var want netip.Prefix
	for _, s := range n.GetSubnets() {
		if s, err := netip.ParsePrefix(s); err == nil && s.Addr().Is4() {
			p.subnet = s
		}
	}
	bits := max(largestBlock, p.subnet.Bits()+blocksBits)
	switch {
	case n.GetWayOut():
		return nil, fmt.Errorf("network %s has a way out of its own, and the containers of a routed network use that of their host: make another one: overlayctl network create NAME --internal --subnet 10.42.0.0/16", n.GetName())
	case !p.subnet.IsValid() || bits > smallestBlock:
		return nil, fmt.Errorf("network %s has no IPv4 subnet of /%d or larger to be divided among hosts: make another one: overlayctl network create NAME --internal --subnet 10.42.0.0/16", n.GetName(), smallestBlock-blocksBits)
	}
	if r.block != "" {
		var err error
		if want, err = netip.ParsePrefix(r.block); err != nil || want != want.Masked() || !p.subnet.Contains(want.Addr()) || want.Bits() <= p.subnet.Bits() || want.Bits() > smallestBlock {
			return nil, fmt.Errorf("%q is no block of %v: write it as %v", r.block, p.subnet, blockAt(p.subnet, bits, 1))
		}
	}
	device := fmt.Sprint(routedDevice, n.GetVni())
	for e, err := range c.Endpoints(ctx, n.GetId(), api.ThisNode) {
		if err != nil {
			return nil, err
		}
		if e.GetInterface() != device {
			continue
		}
		if p.host, p.block = e, blockOf(e, p.subnet); p.block.IsValid() && (!want.IsValid() || want == p.block) {
			return p, nil
		}
		return nil, fmt.Errorf("this host has the block %v of network %s: to change it, end its containers there and run: overlayctl endpoint rm %s %s", p.block, n.GetName(), n.GetName(), e.GetId())
	}
	if want.IsValid() {
		return p, p.take(ctx, c, n, want, device, r.netns)
	}
	count := 1 << (bits - p.subnet.Bits())
	for _, i := range rand.Perm(count - 1) { // the first block is for the hosts themselves
		err := p.take(ctx, c, n, blockAt(p.subnet, bits, i+1), device, r.netns)
		if kind, field := api.Info(err); !errors.Is(err, errBlockTaken) && (kind != overlaydv1.ErrorInfo_KIND_EXISTS || !strings.HasPrefix(field, "allow_addresses")) {
			return p, err
		}
	}
	return nil, fmt.Errorf("all %d blocks of network %s are taken: make a larger network", count-1, n.GetName())
}

var errBlockTaken = errors.New("the block is taken")

// take makes this host an endpoint that may use a block. Managers permit the same addresses to several endpoints. So both hosts look
// for the other one afterwards: the later one finds it, and whoever does gives way.
func (p *routedPart) take(ctx context.Context, c *api.Client, n *overlaydv1.ClusterNetwork, block netip.Prefix, device, netns string) error {
	free := func(own string) error {
		for e, err := range c.Endpoints(ctx, n.GetId(), "") {
			if err != nil {
				return err
			}
			if other := blockOf(e, p.subnet); e.GetId() != own && other.IsValid() && other.Overlaps(block) {
				return fmt.Errorf("%w: node %s has %v: choose another one, or none to have one chosen", errBlockTaken, e.GetNode(), other)
			}
		}
		return nil
	}
	if err := free(""); err != nil {
		return err
	}
	res, err := c.AddEndpoint(ctx, &overlaydv1.AddEndpointRequest{
		Network: n.GetId(), Netns: netns, Interface: device, AllowAddresses: []string{block.String()},
	})
	if err != nil {
		return err
	}
	p.host, p.block = res.GetEndpoint(), block
	if err := free(p.host.GetId()); err != nil {
		_, undo := c.RemoveEndpoint(ctx, &overlaydv1.RemoveEndpointRequest{Network: n.GetId(), Endpoint: p.host.GetId()})
		return errors.Join(err, undo)
	}
	return nil
}

// blockOf returns the block that an endpoint may use; the zero Prefix if it has none.
func blockOf(e *overlaydv1.Endpoint, subnet netip.Prefix) netip.Prefix {
	for _, s := range e.GetAllowAddresses() {
		if p, err := netip.ParsePrefix(s); err == nil && subnet.Overlaps(p) && !p.IsSingleIP() {
			return p
		}
	}
	return netip.Prefix{}
}

// blockAt is the block number i of a subnet.
func blockAt(subnet netip.Prefix, bits, i int) netip.Prefix {
	return netip.PrefixFrom(plus(subnet.Addr(), uint32(i)<<(32-bits)), bits)
}

func plus(a netip.Addr, n uint32) netip.Addr {
	b := a.As4()
	n += uint32(b[0])<<24 | uint32(b[1])<<16 | uint32(b[2])<<8 | uint32(b[3])
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)})
}

// configure has the plugins of the CNI project connect the containers of a list. Their host is their router, and masquerades what
// leaves the network. versions are those of CNI that the plugins know, oldest first.
func (p *routedPart) configure(list *conflist, versions []string) {
	if v, _ := list.keys["cniVersion"].(string); !slices.Contains(versions, v) {
		// Runtimes older than 1.1.0 know no later version.
		usable := slices.DeleteFunc(slices.Clone(versions), func(v string) bool { return v > routedVersion })
		list.set(list.keys, "cniVersion", usable[len(usable)-1])
	}
	ptp, fresh := list.own("ptp")
	if fresh {
		ptp["ipMasq"] = true
		if r := p.host.GetResolver(); r != "" {
			ptp["dns"] = map[string]any{"nameservers": []string{r}}
		}
		if list.plugin("portmap") == nil {
			list.plugins = append(list.plugins, portmapPlugin())
		}
	}
	if mtu, err := strconv.ParseUint(asJSON(ptp["mtu"]), 10, 32); err == nil && mtu > 0 && mtu < uint64(p.host.GetMtu()) {
		list.warnings = append(list.warnings, fmt.Sprintf(`"mtu": %d stays, though the network carries %d: remove the key and install again to use that`, mtu, p.host.GetMtu()))
	} else {
		list.set(ptp, "mtu", p.host.GetMtu())
	}
	ipam, isObject := ptp["ipam"].(map[string]any)
	if !isObject {
		ipam = map[string]any{"routes": []map[string]string{{"dst": "0.0.0.0/0"}}}
		list.set(ptp, "ipam", ipam)
	}
	setDefault(ipam, "type", "host-local")
	if ipam["type"] == "host-local" && !p.covers(ipam["ranges"]) {
		first := p.block.Addr()
		list.set(ipam, "ranges", [][]map[string]string{{{
			"subnet": p.subnet.String(), "gateway": first.Next().String(),
			"rangeStart": first.Next().Next().String(), "rangeEnd": plus(first, 1<<(32-p.block.Bits())-2).String(),
		}}})
	}
}

// covers reports whether the first set of ranges of host-local is in the host's block. An operator may have narrowed it.
func (p *routedPart) covers(ranges any) bool {
	var sets [][]struct {
		Subnet                        netip.Prefix
		Gateway, RangeStart, RangeEnd netip.Addr
	}
	if json.Unmarshal([]byte(asJSON(ranges)), &sets) != nil || len(sets) == 0 || len(sets[0]) == 0 {
		return false
	}
	for _, r := range sets[0] {
		if r.Subnet != p.subnet || !p.block.Contains(r.Gateway) || !p.block.Contains(r.RangeStart) || !p.block.Contains(r.RangeEnd) {
			return false
		}
	}
	return true
}

func portmapPlugin() map[string]any {
	return map[string]any{"type": "portmap", "snat": true, "capabilities": map[string]bool{"portMappings": true}}
}

// routedVersions looks for the plugins of the CNI project, and returns the versions of CNI that all of them know, oldest first. At
// least one is not newer than routedVersion.
func routedVersions(ctx context.Context, folders []string) ([]string, error) {
	versions := []string{"0.3.0", "0.3.1", "0.4.0", routedVersion, "1.1.0"} // chains need 0.3.0
	for _, name := range routedPlugins {
		found := false
		for _, dir := range folders { // each runtime has its own
			path := filepath.Join(dir, name)
			if _, err := os.Stat(path); err != nil {
				continue
			}
			found = true
			info, err := invoke.GetVersionInfo(ctx, path, nil)
			if err != nil {
				continue // the folder may be a mount for a runtime elsewhere, in which nothing can be run here
			}
			versions = slices.DeleteFunc(versions, func(v string) bool { return !slices.Contains(info.SupportedVersions(), v) })
			if len(versions) == 0 || versions[0] > routedVersion {
				return nil, fmt.Errorf("plugin %s knows the CNI versions %s, and a routed network needs one from 0.3.0 to %s that all its plugins know: install the package containernetworking-plugins again",
					path, strings.Join(info.SupportedVersions(), ", "), routedVersion)
			}
		}
		if !found {
			return nil, fmt.Errorf("there is no plugin %s in %s: install the package containernetworking-plugins, or give its folder with --bin-dir", name, strings.Join(folders, " or "))
		}
	}
	return versions, nil
}
