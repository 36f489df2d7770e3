package gossip

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// heardFor is how long a received packet marks its source address as working.
	heardFor = 5 * time.Second
	// maxHeard limits the number of tracked source addresses.
	maxHeard = 4096
)

// routes selects among the addresses of a multihomed node. memberlist knows only one address, which some peers may not
// reach. For example, they may need the floating IP instead of the private address.
type routes struct {
	all func(nodeID string, to netip.AddrPort) []netip.AddrPort // nil = nodes have one address

	mu    sync.Mutex
	heard map[netip.AddrPort]time.Time // time of the last packet from each address
}

// exactly is a destination that bypasses address selection.
type exactly netip.AddrPort

const exactMark = "!"

func (e exactly) Network() string { return "udp" }
func (e exactly) String() string  { return netip.AddrPort(e).String() + exactMark }

// note records the source address of an authenticated packet.
func (r *routes) note(from net.Addr) {
	if r.all == nil {
		return
	}
	u, ok := from.(*net.UDPAddr)
	if !ok {
		return
	}
	p := u.AddrPort()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.heard == nil || len(r.heard) >= maxHeard {
		r.heard = map[netip.AddrPort]time.Time{} // a lost entry only causes a duplicate packet
	}
	r.heard[netip.AddrPortFrom(p.Addr().Unmap(), p.Port())] = time.Now()
}

// to returns the destinations of a packet for a: the node's first address that was recently heard from, or else all its
// addresses. Duplicates are harmless.
func (r *routes) to(a memberlist.Address) []string {
	all := r.addresses(a)
	if len(all) == 1 {
		return all
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range all {
		if at, ok := r.heard[parse(s)]; ok && time.Since(at) < heardFor {
			return []string{s}
		}
	}
	return all
}

// addresses returns all addresses of a node. It falls back to the one that memberlist knows.
func (r *routes) addresses(a memberlist.Address) []string {
	if to, exact := strings.CutSuffix(a.Addr, exactMark); exact {
		return []string{to}
	}
	if r.all == nil {
		return []string{a.Addr}
	}
	var out []string
	for _, p := range r.all(a.Name, parse(a.Addr)) {
		out = append(out, p.String())
	}
	if len(out) == 0 {
		return []string{a.Addr}
	}
	return out
}

func parse(s string) netip.AddrPort {
	p, _ := netip.ParseAddrPort(s) // an invalid address becomes the zero value
	return netip.AddrPortFrom(p.Addr().Unmap(), p.Port())
}

// dial connects to the first of a node's addresses that answers.
func (r *routes) dial(a memberlist.Address, timeout time.Duration, dial func(string, time.Duration) (net.Conn, error)) (net.Conn, error) {
	all := r.addresses(a)
	if len(all) == 1 {
		return dial(all[0], timeout)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return wire.First(ctx, all, func(_ context.Context, address string) (net.Conn, error) { return dial(address, timeout) })
}
