package subnets

import (
	"crypto/rand"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/hostaddr"
	"github.com/overlayd/overlayd/cmd/internal/convert"
)

const (
	// gatewayBridgeBits is enough, because a Linux bridge has at most 1,023 ports.
	gatewayBridgeBits = 22
	// largestSuggestion keeps a suggested subnet from using up the range. Docker itself picks a /16.
	largestSuggestion = 20
)

func privateRanges() []netip.Prefix {
	return convert.Prefixes([]string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"})
}

// defaultPools are those of an engine without default-address-pools.
func defaultPools() []netip.Prefix {
	return convert.Prefixes([]string{"172.17.0.0/16", "172.18.0.0/15", "172.20.0.0/14", "172.24.0.0/13", "192.168.0.0/16"})
}

// lateRanges are searched in this order. An engine picks from 172.17.0.0/16 upward, so it comes to them late. They are inside Docker's
// default pools, which sites keep free. They leave out 172.31.0.0/16, the default VPC of AWS, and 172.30.0.0/16, which is common in
// Compose files.
func lateRanges() []netip.Prefix {
	return convert.Prefixes([]string{"172.29.0.0/16", "172.27.0.0/16", "172.26.0.0/16", "172.25.0.0/16", "172.24.0.0/16"})
}

// Check returns why some host cannot have a gateway interface in the subnets of the survey. The error names a subnet that suits all.
func (s *Survey) Check(subnets []netip.Prefix) error {
	for _, subnet := range subnets {
		if problem := s.problemOf(subnet); problem != "" {
			return fmt.Errorf("%s: %s", problem, s.Fix(subnet))
		}
	}
	return nil
}

func (s *Survey) problemOf(subnet netip.Prefix) string {
	for _, h := range s.Hosts {
		if h.Subnet == subnet.String() {
			return fmt.Sprintf("the subnet %v overlaps with %s on host %s", subnet, h.Conflict, h.Name)
		}
	}
	if subnet.Addr().Is4() && subnet.Bits() > s.longestPrefix() {
		return fmt.Sprintf("the subnet %v is too small, because each of the %d hosts takes an address in its last quarter",
			subnet, len(s.Hosts))
	}
	return ""
}

// longestPrefix returns the length of the smallest IPv4 subnet whose last quarter holds all hosts, and the broadcast address.
func (s *Survey) longestPrefix() int {
	const quarterBits = 2
	return 32 - quarterBits - bits.Len(uint(len(s.Hosts)))
}

// Fix tells the user which subnet to give in place of a refused one.
func (s *Survey) Fix(refused netip.Prefix) string {
	free, ok := s.freeLike(refused)
	if !ok {
		return "choose another one with --subnet (in a Compose file: ipam.config)"
	}
	hosts := "all hosts"
	if len(s.Unknown) > 0 {
		hosts = "all hosts that answer"
	}
	return fmt.Sprintf("%v is free on %s, so give the network `ipam: {config: [{subnet: %[1]q}]}` in the Compose file, or --subnet %[1]v",
		free, hosts)
}

// freeLike returns an unused subnet of the family of another one. For IPv4 it has about the same size.
func (s *Survey) freeLike(other netip.Prefix) (netip.Prefix, bool) {
	if other.Addr().Is6() { // a unique local prefix is random, so nothing else has it (RFC 4193, section 3.2)
		address := [16]byte{0xfd}
		_, _ = rand.Read(address[1:6]) // it never fails
		return netip.PrefixFrom(netip.AddrFrom16(address), 64), true
	}
	length := min(max(other.Bits(), largestSuggestion), s.longestPrefix())
	ranges := append(lateRanges(), netip.MustParsePrefix("10.208.0.0/12"))
	return hostaddr.FirstFree(ranges, length, s.usedBy(s.Hosts))
}

// usedBy returns the prefixes of the cluster and of some hosts.
func (s *Survey) usedBy(hosts []Host) []netip.Prefix {
	used := slices.Clone(s.Cluster)
	for _, h := range hosts {
		used = append(used, convert.Prefixes(h.Used)...)
	}
	return used
}

// GatewayBridge returns a subnet for this host's docker_gwbridge. pools are the engine's configured address pools. ok is false if
// Docker should choose.
//
// A container cannot be on a network whose subnet its host's bridge has, and an engine avoids only the subnet of its own bridge. So all
// bridges should have the same one. Failing that, it should be one that engines pick late.
func (s *Survey) GatewayBridge(pools []netip.Prefix) (_ netip.Prefix, ok bool) {
	usedHere := s.usedBy(s.Hosts[:1])
	ranges := endsOf(pools)
	if len(pools) == 0 {
		pools, ranges = defaultPools(), lateRanges()
	}
	others := s.otherBridges()
	for _, p := range others { // this engine would pick the lowest first
		// An operator may have given the other bridge a range that this host needs, so take only what Docker could have picked here.
		if convert.Contains(pools, p.Addr()) && !slices.ContainsFunc(usedHere, p.Overlaps) {
			return p, true
		}
	}
	if len(others) == 0 && len(s.Unknown) > 0 {
		return netip.Prefix{}, false // older releases have left the choice to Docker, which picks alike on similar hosts
	}
	return hostaddr.FirstFree(ranges, gatewayBridgeBits, usedHere)
}

// otherBridges returns the subnets of docker_gwbridge on the other hosts, sorted.
func (s *Survey) otherBridges() (subnets []netip.Prefix) {
	for _, h := range s.Hosts[1:] {
		subnets = append(subnets, convert.Prefixes([]string{h.GatewayBridge})...)
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	return slices.Compact(subnets)
}

// endsOf returns the last blocks of each IPv4 pool that is large enough to spare one, the last one first.
func endsOf(pools []netip.Prefix) (blocks []netip.Prefix) {
	const perPool, leastSpare = 4, 4 // leastSpare is in bits: the bridge takes at most a sixteenth of a pool
	for _, pool := range slices.Backward(pools) {
		if !pool.Addr().Is4() || pool.Bits() > gatewayBridgeBits-leastSpare {
			continue
		}
		last := hostaddr.Last(pool)
		for range perPool {
			block := netip.PrefixFrom(last, gatewayBridgeBits).Masked()
			blocks = append(blocks, block)
			last = block.Addr().Prev()
		}
	}
	return blocks
}
