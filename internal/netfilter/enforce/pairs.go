package enforce

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// A pair is a client, a server and a TCP port, all within the network. conntrack sees the first connection of a pair, and the server's
// answer adds the pair to a set. From then on the policies check its SYNs, and all other segments of the pair pass untracked. The rules
// thus keep no state for a connection, and the fast path may forward it without them.

const (
	// maxPairs is the size of the set of each family. conntrack tracks the connections of further pairs.
	maxPairs = 1 << 16
	// keepPairs is conntrack's default timeout for an established connection.
	keepPairs = 5 * 24 * time.Hour

	pairChain, newPairChain = Prefix + "pair", Prefix + "new_pair"
)

func pairSet(f family) string { return f.name("pairs") }

func pairOp(f family, op uint32) []expr.Any {
	return []expr.Any{&expr.Dynset{SrcRegKey: 1, SetName: pairSet(f), Operation: op}}
}

// pairKey loads the pair of a packet, whose source and destination port are at an offset in its transport header.
func pairKey(toServer bool, source, destination nft.Field, ports uint32) []expr.Any {
	if toServer {
		return concat(source.Load(), destination.Load(), nft.Transport(ports+2, 2).Load())
	}
	return concat(destination.Load(), source.Load(), nft.Transport(ports, 2).Load())
}

func segmentKey(f family, toServer bool) []expr.Any {
	return pairKey(toServer, nft.Source(f.Addr), nft.Destination(f.Addr), 0)
}

// pairRules are the rules for pairs, by the place where they run.
type pairRules struct {
	mark     nft.Rules // before conntrack
	segments nft.Rules // accept the segments that are not marked
	errors   nft.Rules // accept ICMP errors
}

// pairs adds the sets and chains for the pairs in these subnets.
func (b *builder) pairs(subnets []netip.Prefix) (out pairRules) {
	var learn nft.Rules
	for _, f := range []family{ipv4, ipv6} {
		own := slices.DeleteFunc(slices.Clone(subnets), func(p netip.Prefix) bool { return !f.has(p.Addr()) })
		if len(own) == 0 {
			continue
		}
		set := concatSet(pairSet(f), f.kind(), f.kind(), nftables.TypeInetService)
		set.Dynamic, set.HasTimeout, set.Timeout, set.Size = true, true, keepPairs, maxPairs
		b.Sets = append(b.Sets, nft.Set{Set: set})
		for _, mark := range []uint32{MarkToServer, MarkToClient} {
			toServer, segments := mark == MarkToServer, tcp
			if !toServer { // the server's SYN would be a connection in the other direction
				segments = nft.Not(tcpFlags(syn))
			}
			out.mark.Add("", b.is(f), whole(f), segments, segmentKey(f, toServer), in(set.Name),
				pairOp(f, unix.NFT_DYNSET_OP_UPDATE), setMark(mark), goTo(pairChain))
			out.segments.Add("a pair's segment that was in fragments", b.is(f), tcp, segmentKey(f, toServer), in(set.Name), accept)
			out.errors.Add("an error for a pair", b.is(f), quoted(f, toServer), in(set.Name), accept)
		}
		for _, subnet := range own {
			learn.Add("", b.is(f), nft.Source(f.Addr).Within(subnet), nft.Destination(f.Addr).Within(subnet),
				segmentKey(f, false), pairOp(f, unix.NFT_DYNSET_OP_ADD))
		}
	}
	b.chain(nftables.Chain{Name: newPairChain}, subnets, func(r *nft.Rules) { *r = learn })
	b.chain(nftables.Chain{Name: pairChain}, nil, func(r *nft.Rules) {
		r.Add("", notrack)
		r.Add("the policies decide", tcpFlags(syn), setMark(MarkOpens))
	})
	return out
}

// whole matches the packets that conntrack will not reassemble. A fragment must get no mark: its padding could pose as a header, and the
// reassembled packet would keep the mark.
func whole(f family) []expr.Any {
	if f.Is4() {
		return nft.Masked(nft.Network(6, 2).Load(), nft.U16(0x3fff), nft.U16(0))
	}
	return nft.Network(6, 1).Is(unix.IPPROTO_TCP)
}

// quoted loads the pair of the TCP segment that an ICMP error quotes. The error's destination stands for that segment's source, so an
// error reaches nobody else.
func quoted(f family, toServer bool) []expr.Any {
	const ip, tcp4, tcp6 = 8, 8 + 20, 8 + 40 // offsets of the quoted headers
	const unreachable, unreachable6, tooBig6 = 3, 1, 2
	destination := nft.Destination(f.Addr)
	peer := nft.Transport(ip+destination.Offset, destination.Size)
	if f.Is4() {
		return slices.Concat(nft.Protocol(unix.IPPROTO_ICMP), icmpType.Is(unreachable),
			nft.Transport(ip, 1).Is(0x45), nft.Transport(ip+9, 1).Is(unix.IPPROTO_TCP), pairKey(toServer, destination, peer, tcp4))
	}
	return slices.Concat(nft.Protocol(unix.IPPROTO_ICMPV6), between(icmpType, []byte{unreachable6}, []byte{tooBig6}),
		nft.Transport(ip+6, 1).Is(unix.IPPROTO_TCP), pairKey(toServer, destination, peer, tcp6))
}

// ForgetPairs deletes the pairs that have one of the addresses from a table of Bridged.
func ForgetPairs(t *nft.Table, addresses map[netip.Addr]bool) (err error) {
	for _, f := range []family{ipv4, ipv6} {
		err = errors.Join(err, t.DeleteElements(pairSet(f), func(key []byte) bool {
			n := f.BitLen() / 8
			client, _ := netip.AddrFromSlice(key[:min(n, len(key))])
			server, _ := netip.AddrFromSlice(key[min(n, len(key)):min(2*n, len(key))])
			return addresses[client] || addresses[server]
		}))
	}
	return err
}
