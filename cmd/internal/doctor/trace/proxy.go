package trace

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/dataplane/header"
)

// A TCP proxy answers the handshake itself, and its own connection shares no field with the client's. Only their times relate them.

// ProxyRounds is how many test connections a server has to follow with one of its own to count as a proxy.
const ProxyRounds = 4

const (
	proxyTime    = 60 * time.Millisecond // for the server to begin its connection, beyond the wait at the end of a fate
	maxOpenings  = 4096
	maxUpstreams = 64
)

// opened is a TCP connection that a program of a watched place has begun.
type opened struct {
	place    *Place
	accepted bool
}

// noteOpening records a packet that belongs to no track.
func (o *Observer) noteOpening(s *sighting) {
	if s.Protocol != header.ProtoTCP {
		return
	}
	if c, known := o.openings[s.reverse()]; known && s.kind == answering {
		o.openings[s.reverse()] = opened{c.place, true}
	}
	if s.kind == opening && s.out && len(o.openings) < maxOpenings {
		if s.device.place.owner(s.Src.Addr()) != nil {
			o.openings[s.Flow] = opened{place: s.device.place}
		}
	}
}

// Upstreams returns the place that has accepted the connection, and its own recent connections that are refused or have no answer
// yet. The place is nil if it is not watched.
func (t *Track) Upstreams(ctx context.Context) (server *Place, failing []Flow) {
	last, o := t.requests().last(), t.observer
	if t.flow.Protocol != header.ProtoTCP || !last.delivers() {
		return nil, nil
	}
	server = last.device.place
	o.linger(ctx, proxyTime)
	server.in(func() { failing = connecting() })
	works := map[uint16]bool{} // by port: a proxy may fall back to another address
	for f, c := range o.openings {
		switch {
		case c.place != server, slices.Contains(t.forms, f):
		case c.accepted:
			works[f.Dst.Port()] = true
		case !slices.ContainsFunc(failing, func(g Flow) bool { return g.Src == f.Src }):
			failing = append(failing, f)
		}
	}
	clear(o.openings)
	failing = slices.DeleteFunc(failing, func(f Flow) bool { return works[f.Dst.Port()] })
	return server, failing[:min(len(failing), maxUpstreams)]
}

// connecting lists the sockets of the calling thread's namespace that wait for an answer to their first SYN. No device shows a SYN
// that waits for ARP, or that the firewall has dropped.
func connecting() (all []Flow) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, _ := netlink.SocketDiagTCP(family) // the kernel may lack sock_diag
		for _, s := range sockets {
			if s.State == netlink.TCP_SYN_SENT && s.Retrans == 0 {
				src := netip.AddrPortFrom(scan.Address(s.ID.Source), s.ID.SourcePort)
				all = append(all, Flow{header.ProtoTCP, src, netip.AddrPortFrom(scan.Address(s.ID.Destination), s.ID.DestinationPort)})
			}
		}
	}
	return all
}

// FailingUpstream returns the destination to which a server fails to connect whenever it accepts a connection. It is invalid if
// there is none. first is the result of Upstreams for one connection, and again returns that for another one.
func FailingUpstream(first []Flow, again func() []Flow) netip.AddrPort {
	known := slices.Clone(first)
	counts := map[netip.AddrPort]int{}
	for _, f := range first {
		counts[f.Dst] = 0
	}
	for round := 0; round < ProxyRounds && len(counts) > 0; round++ {
		fresh := map[netip.AddrPort]int{}
		for _, f := range again() {
			if !slices.Contains(known, f) {
				known = append(known, f)
				fresh[f.Dst]++
			}
		}
		for to := range counts {
			counts[to] += fresh[to]
			// A server that connects there all the time does not do so because of the test.
			if fresh[to] == 0 || counts[to] > 2*ProxyRounds {
				delete(counts, to)
			}
		}
	}
	return cmp.Or(slices.SortedFunc(maps.Keys(counts), netip.AddrPort.Compare)...)
}
