package cniconf

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	// HostNamespace is the network namespace of the host.
	HostNamespace = "/proc/1/ns/net"
	// A subnet that overlayd divides has at least 16 blocks, of 16 to 256 IPv4 addresses.
	blocksBits, leastHostBits, largestBlock = 4, 4, 24
)

// Routed is a host's part of a routed network.
type Routed struct {
	Network *overlaydv1.ClusterNetwork
	NetNS   string // of the host
	File    string // absolute path of the conflist
	// OpenMetadata leaves the metadata service of a cloud open in a new conflist, whatever the network says.
	OpenMetadata bool
	// NoIPv6 keeps Choose from adding an IPv6 block.
	NoIPv6 bool

	Host   *overlaydv1.Endpoint // nil until Find or Take has set it
	Blocks []netip.Prefix       // of Host, IPv4 first
}

func (r *Routed) subnets() []netip.Prefix { return convert.Prefixes(r.Network.GetSubnets()) }

func (r *Routed) device() string { return fmt.Sprint(convert.RoutedDevice, r.Network.GetVni()) }

// ofFamily returns the first prefix of a family, or an invalid one.
func ofFamily(all []netip.Prefix, ipv4 bool) netip.Prefix {
	if i := slices.IndexFunc(all, func(p netip.Prefix) bool { return p.Addr().Is4() == ipv4 }); i >= 0 {
		return all[i]
	}
	return netip.Prefix{}
}

// Fits reports whether a prefix can be a block of one of the subnets.
func Fits(block netip.Prefix, subnets []netip.Prefix) bool {
	subnet := ofFamily(subnets, block.Addr().Is4())
	inside := subnet.Contains(block.Addr()) && block.Bits() > subnet.Bits()
	largeEnough := block.Bits() <= block.Addr().BitLen()-leastHostBits
	return block == block.Masked() && inside && largeEnough
}

// Find looks for the host's endpoint. It needs no manager.
func (r *Routed) Find(ctx context.Context, c *api.Client) error {
	r.Host, r.Blocks = nil, nil
	for e, err := range c.Endpoints(ctx, r.Network.GetId(), api.ThisNode) {
		if err != nil {
			return err
		}
		if e.GetInterface() == r.device() {
			r.Host, r.Blocks = e, convert.HostBlocks(e, r.subnets())
		}
	}
	return nil
}

// Take makes the host an endpoint with the first address of each block. The managers refuse blocks that overlap.
func (r *Routed) Take(ctx context.Context, c *api.Client, blocks []netip.Prefix) error {
	req := &overlaydv1.AddEndpointRequest{
		Network:        r.Network.GetId(),
		Netns:          r.NetNS,
		Interface:      r.device(),
		AllowAddresses: convert.Texts(blocks),
		CniConfig:      r.File,
	}
	for _, block := range blocks {
		req.Ips = append(req.Ips, block.Addr().Next().String())
	}
	res, err := c.AddEndpoint(ctx, req)
	r.Host, r.Blocks = res.GetEndpoint(), convert.Blocks(res.GetEndpoint())
	return err
}

// Choose allocates the comma-separated blocks in list to the host, and free blocks for the other families. A host keeps
// its existing blocks.
func (r *Routed) Choose(ctx context.Context, c *api.Client, list string) error {
	const another = "make another one: overlayctl network create NAME --internal --subnet 10.42.0.0/16"
	name, subnet := r.Network.GetName(), ofFamily(r.subnets(), true)
	bits := max(largestBlock, subnet.Bits()+blocksBits)
	if r.Network.GetWayOut() {
		return fmt.Errorf("network %s has its own egress, but containers on a routed network use their host's: %s", name, another)
	}
	givesIPv6 := strings.Contains(list, ":")
	tooSmall := bits > 32-leastHostBits
	if (!subnet.IsValid() && !givesIPv6) || tooSmall {
		return fmt.Errorf("network %s has no IPv4 subnet of /%d or larger to be divided among hosts: %s",
			name, 32-leastHostBits-blocksBits, another)
	}
	want, err := r.parseBlocks(list, bits)
	if err != nil {
		return err
	}
	if err := r.Find(ctx, c); err != nil {
		return err
	}
	switch {
	case r.NoIPv6 && ofFamily(want, false).IsValid():
		return fmt.Errorf("%v is an IPv6 block: leave out either it or --ipv6=false", ofFamily(want, false))
	case r.alreadyHas(want):
		return nil
	case r.Host != nil:
		return fmt.Errorf("this host has the block %s of network %s: to change it, end its containers there and run: "+
			"overlayctl endpoint rm %s %s",
			strings.Join(convert.Texts(r.Blocks), " and "), name, name, r.Host.GetId())
	}

	taken, err := r.takenBlocks(ctx, c)
	if err != nil {
		return err
	}
	if len(want) > 0 {
		return r.takeIfFree(ctx, c, taken, want...)
	}
	return r.takeRandom(ctx, c, taken, subnet, bits)
}

// alreadyHas reports whether the host's existing blocks satisfy a request. want may be empty.
func (r *Routed) alreadyHas(want []netip.Prefix) bool {
	unwantedIPv6 := r.NoIPv6 && ofFamily(r.Blocks, false).IsValid()
	return len(r.Blocks) > 0 && convert.Subset(convert.Texts(want), convert.Texts(r.Blocks)) && !unwantedIPv6
}

// blockOwners has the node of each allocated block.
type blockOwners map[netip.Prefix]string

// takenBlocks lists the blocks of all hosts, because the managers do not see every overlap with a block of release e12dd05.
func (r *Routed) takenBlocks(ctx context.Context, c *api.Client) (blockOwners, error) {
	taken := blockOwners{}
	for e, err := range c.Endpoints(ctx, r.Network.GetId(), "") {
		if err != nil {
			return nil, err
		}
		for _, block := range convert.HostBlocks(e, r.subnets()) {
			taken[block] = e.GetNode()
		}
	}
	return taken, nil
}

// takeIfFree allocates blocks with their IPv6 counterpart. The error wraps errBlockTaken if one overlaps with taken.
func (r *Routed) takeIfFree(ctx context.Context, c *api.Client, taken blockOwners, blocks ...netip.Prefix) error {
	blocks = r.withIPv6(blocks)
	for other, node := range taken {
		if slices.ContainsFunc(blocks, other.Overlaps) {
			return fmt.Errorf("%w: node %s has %v: choose another one, or omit --block to get a free one", errBlockTaken, node, other)
		}
	}
	return r.Take(ctx, c, blocks)
}

// takeRandom allocates a free block of a subnet. It skips the first block, from which other containers get their addresses.
func (r *Routed) takeRandom(ctx context.Context, c *api.Client, taken blockOwners, subnet netip.Prefix, bits int) error {
	count := 1 << (bits - subnet.Bits())
	for _, i := range rand.Perm(count - 1) {
		err := r.takeIfFree(ctx, c, taken, blockAt(subnet, bits, int64(i+1)))
		kind, _ := api.Info(err)
		inUse := errors.Is(err, errBlockTaken) || kind == api.Exists // another host may just have taken it
		if !inUse {
			return err
		}
	}
	return fmt.Errorf("all %d blocks of network %s are taken: make a larger network", count-1, r.Network.GetName())
}

var errBlockTaken = errors.New("the block is taken")

// parseBlocks reads at most one block of each family. bits is the usual length in IPv4.
func (r *Routed) parseBlocks(list string, bits int) (blocks []netip.Prefix, err error) {
	if list == "" {
		return nil, nil
	}
	for text := range strings.SplitSeq(list, ",") {
		block, _ := netip.ParsePrefix(strings.TrimSpace(text))
		switch subnet := ofFamily(r.subnets(), !strings.Contains(text, ":")); {
		case !subnet.IsValid():
			return nil, fmt.Errorf("%q is not a block of network %s, which has no subnet of that family: leave it out",
				text, r.Network.GetName())
		case !Fits(block, r.subnets()):
			if subnet.Addr().Is6() {
				bits = min(subnet.Bits()+8, 128)
			}
			return nil, fmt.Errorf("%q is not a block of %v: write it as %v", text, subnet, blockAt(subnet, bits, 1))
		case ofFamily(blocks, block.Addr().Is4()).IsValid():
			return nil, fmt.Errorf("%v is the second block of its family: give at most one of IPv4 and one of IPv6", block)
		}
		blocks = append(blocks, block)
	}
	return blocks, nil
}

// withIPv6 adds the IPv6 block that is the same part of its subnet as the IPv4 block, unless there is one or none is wanted.
func (r *Routed) withIPv6(blocks []netip.Prefix) []netip.Prefix {
	subnet4, subnet6, block := ofFamily(r.subnets(), true), ofFamily(r.subnets(), false), ofFamily(blocks, true)
	bits := subnet6.Bits() + block.Bits() - subnet4.Bits()
	if r.NoIPv6 || !subnet6.IsValid() || ofFamily(blocks, false).IsValid() || bits > 128-leastHostBits {
		return blocks
	}
	offset := number(block.Addr()).Int64() - number(subnet4.Addr()).Int64()
	return append(blocks, blockAt(subnet6, bits, offset>>(32-block.Bits())))
}

// blockAt returns block number i of a subnet.
func blockAt(subnet netip.Prefix, bits int, i int64) netip.Prefix {
	size := subnet.Addr().BitLen()
	n := new(big.Int).Lsh(big.NewInt(i), uint(size-bits))
	a, _ := netip.AddrFromSlice(n.Add(n, number(subnet.Addr())).FillBytes(make([]byte, size/8)))
	return netip.PrefixFrom(a, bits)
}

func number(a netip.Addr) *big.Int { return new(big.Int).SetBytes(a.AsSlice()) }
