package pathprobe

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

const (
	smallest = 128 // bytes of a probe with its IP header
	// leastSearched is the smallest size that pathmtu.Largest tries.
	leastSearched = 576
	// fewSearches is how many searches may be wide at once. Each probe in flight takes a thread.
	fewSearches = 4
)

// A method sends one packet that may not be fragmented, and returns nil if the host answers it. EMSGSIZE means that a router
// has reported it as too big.
type method struct {
	name string
	send func(to netip.Addr, size int) error
	slow bool // Linux answers once a second
}

// methods returns the ways to get an answer from any host, the most reliable first.
func methods(port uint16) []method {
	ports := []uint16{22, 7946, 10250, 443} // SSH, Swarm's gossip, the kubelet
	if port != 0 {
		ports = []uint16{port}
	}
	all := []method{{name: "ping", send: echo}}
	for _, p := range ports {
		all = append(all, method{
			name: fmt.Sprint("SYNs to TCP port ", p),
			send: func(to netip.Addr, size int) error { return syn(netip.AddrPortFrom(to, p), size) },
		})
	}
	return append(all, method{"UDP to a closed port", closedPort, true})
}

// Ping sends one small echo request from the calling thread's namespace. It returns nil if the host answers.
func Ping(to netip.Addr) error { return echo(to, smallest) }

// SYN sends one SYN without data from the calling thread's namespace. It returns nil if the host accepts or refuses it, and
// os.ErrDeadlineExceeded if the host is silent. No connection comes of it.
func SYN(to netip.AddrPort) error { return syn(to, rawip.HeaderLen(to.Addr())+header.TCPMinLen) }

// AnswersSYN is like SYN, but repeats a probe that is lost.
func AnswersSYN(to netip.AddrPort) bool {
	probe := method{send: func(netip.Addr, int) error { return SYN(to) }}
	return probe.try(to.Addr(), 0) == nil
}

// echo needs CAP_NET_RAW, or a group in net.ipv4.ping_group_range.
func echo(to netip.Addr, size int) (err error) {
	b, protocol := make([]byte, size-rawip.HeaderLen(to)), unix.IPPROTO_ICMP
	b[0] = header.ICMPEcho
	if to.Is6() {
		b[0], protocol = header.ICMPv6Echo, unix.IPPROTO_ICMPV6
	}
	binary.BigEndian.PutUint64(b[4:], rand.Uint64())
	header.ICMP(b).SetChecksum(checksum.Checksum(b)) // the kernel computes the ICMPv6 checksum itself
	isReply := func(a []byte) bool { return a[0] != b[0] && bytes.Equal(a[6:12], b[6:12]) }
	for _, kind := range []int{unix.SOCK_RAW, unix.SOCK_DGRAM} {
		err = exchange(kind, protocol, netip.AddrPortFrom(to, 0), b, isReply)
		if !errors.Is(err, os.ErrPermission) {
			break
		}
	}
	return err
}

// SYNs take the source ports above Linux's ephemeral range in turn, so that conntrack does not see two probes as one connection.
const firstSYNPort, synPorts = 61000, 1<<16 - 61000

var (
	synOffset = rand.Uint32N(synPorts) // another process starts elsewhere
	synsSent  atomic.Uint32
)

// syn sends a padded SYN, which works where ICMP is filtered. No connection comes of it. It needs CAP_NET_RAW.
func syn(to netip.AddrPort, size int) error {
	port := firstSYNPort + (synOffset+synsSent.Add(1))%synPorts
	return synFrom(uint16(port), to, size)
}

func synFrom(port uint16, to netip.AddrPort, size int) error {
	r, err := route.Lookup(route.Flow{Dst: to.Addr()})
	if err != nil {
		return err
	}
	t := header.TCP(make([]byte, size-rawip.HeaderLen(to.Addr())))
	t.SetSrcPort(port)
	t.SetDstPort(to.Port())
	t.SetSeq(rand.Uint32())
	t.SetDataOffset(header.TCPMinLen)
	t.SetFlags(header.TCPSyn)
	pseudo := slices.Concat(r.Src.AsSlice(), to.Addr().AsSlice(), nft.U16(unix.IPPROTO_TCP), nft.U16(uint16(len(t))))
	t.SetChecksum(checksum.Checksum(append(pseudo, t...)))
	return exchange(unix.SOCK_RAW, unix.IPPROTO_TCP, netip.AddrPortFrom(to.Addr(), 0), t, func(a []byte) bool { return acknowledges(a, t) })
}

// acknowledges reports whether a segment answers a SYN. The ports do not prove that, because a raw socket reserves none.
// A SYN-ACK acknowledges the SYN flag, and a reset acknowledges the padding too.
func acknowledges(segment, sent header.TCP) bool {
	samePorts := segment.SrcPort() == sent.DstPort() && segment.DstPort() == sent.SrcPort()
	padding := uint32(len(sent) - header.TCPMinLen)
	acknowledged := segment.Ack() - sent.Seq()
	return samePorts && acknowledged >= 1 && acknowledged <= 1+padding
}

// closedPort needs no privilege.
func closedPort(to netip.Addr, size int) error {
	const traceroute = 33434
	payload := make([]byte, size-rawip.HeaderLen(to)-header.UDPLen)
	err := exchange(unix.SOCK_DGRAM, 0, netip.AddrPortFrom(to, traceroute), payload, func([]byte) bool { return true })
	if errors.Is(err, unix.ECONNREFUSED) {
		return nil
	}
	return err
}

// try sends copies of a probe, one shortly after the other, until one is answered or reported as too big.
func (m method) try(to netip.Addr, size int) (err error) {
	const copies = 6
	gap := 30 * time.Millisecond
	if m.slow {
		gap = 250 * time.Millisecond
	}
	results, next := make(chan error, copies), time.NewTimer(0)
	for sent, failed := 0, 0; failed < copies; {
		select {
		case <-next.C:
			go func() { results <- m.send(to, size) }()
			sent++
			if sent < copies {
				next.Reset(gap)
			}
		case err = <-results:
			failed++
			if err == nil || errors.Is(err, unix.EMSGSIZE) {
				return err
			}
		}
	}
	return err
}

// answered returns the first method that a host answers, or nil.
func answered(ctx context.Context, to netip.AddrPort) *method {
	for _, m := range methods(to.Port()) {
		if ctx.Err() == nil && m.try(to.Addr(), smallest) == nil {
			return &m
		}
	}
	return nil
}

// search finds the largest packet up to limit that reaches a host which answers small probes. A lost probe takes a timeout, so a wide
// search sends the probes of a round together. The result is zero if ctx ends first.
func (m method) search(ctx context.Context, to netip.Addr, limit int, wide bool) facts.Measured {
	if ctx.Err() != nil {
		return facts.Measured{}
	}
	err := m.try(to, limit)
	if err == nil {
		return facts.Measured{Size: limit, Method: m.name}
	}
	return m.searchAfterLoss(ctx, to, limit, wide, err)
}

// searchAfterLoss is search for a path that has lost a probe of limit bytes. That may have been chance, so the result can still be limit.
// loss is the error of that probe.
func (m method) searchAfterLoss(ctx context.Context, to netip.Addr, limit int, wide bool, loss error) facts.Measured {
	var reported atomic.Bool
	reported.Store(errors.Is(loss, unix.EMSGSIZE)) // a router may limit its ICMP rate, and report no later probe
	passes := func(size int) bool {
		if ctx.Err() != nil {
			return false
		}
		err := m.try(to, size)
		if errors.Is(err, unix.EMSGSIZE) {
			reported.Store(true)
		}
		return err == nil
	}
	largest := largestTogether
	if m.slow || !wide {
		largest = largestInTurn
	}
	size := largest(limit, passes)
	if ctx.Err() != nil { // the sizes that were not tried look like losses
		return facts.Measured{}
	}
	return facts.Measured{Size: max(size, smallest), Method: m.name, Reported: reported.Load()}
}

// largestTogether returns the largest size up to limit that passes, or 0. A rate limit or a busy host can lose the probes of a burst
// although they fit. So the result counts only if the next size is also lost when it is sent alone.
func largestTogether(limit int, passes func(size int) bool) int {
	found := pathmtu.Largest(limit, func(sizes []int) int { return together(sizes, passes) })
	next := max(found+1, leastSearched)
	if next > limit {
		return found
	}
	passesAlone := passes(next)
	if !passesAlone {
		return found
	}
	return largestInTurn(limit, func(size int) bool { return size <= next || passes(size) })
}

// largestInTurn is largestTogether with one probe at a time.
func largestInTurn(limit int, passes func(size int) bool) int {
	return pathmtu.Largest(limit, func(sizes []int) int {
		firstLost := sort.Search(len(sizes), func(i int) bool { return !passes(sizes[i]) })
		if firstLost == 0 {
			return 0
		}
		return sizes[firstLost-1]
	})
}

// together returns the largest of some ascending sizes that passes, or 0.
func together(sizes []int, passes func(size int) bool) int {
	passed := InParallel(sizes, func(size int) int {
		if passes(size) {
			return size
		}
		return 0
	})
	return slices.Max(passed)
}
