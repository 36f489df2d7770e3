package pathprobe

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// MaxHosts is how many hosts one run probes. Of more remotes it takes a random sample.
const MaxHosts = 64

// lookup returns a Remote with the route of UDP to a port, from one of the local addresses if there are any.
func lookup(locals []netip.Addr, to netip.Addr, port uint16) *facts.Remote {
	var (
		r   = &facts.Remote{Hop: to}
		err error
	)
	if len(locals) > 0 {
		r.Route, err = route.Among(locals, to, port)
	} else {
		r.Route, err = route.Lookup(route.Flow{Dst: to, Port: port})
	}
	r.Route.MTU = min(r.Route.MTU, header.MaxIPPacket)
	if err != nil {
		r.NoRoute = err.Error()
		return r
	}
	q := route.Query{Src: r.Route.Src, Dst: to}
	if to.Is4() { // IPv6 always reports the table
		q.Flags = unix.RTM_F_LOOKUP_TABLE
	}
	others, _ := route.Get(q) // they may have no route, and then no table
	if port != 0 {
		q.Protocol, q.DstPort = unix.IPPROTO_UDP, port
	}
	if sent, err := route.Get(q); err == nil {
		// The tables are compared, because the next hops also differ within a multipath route.
		r.Hop, r.ByRule = cmp.Or(sent.Gateway.Unmap(), to), sent.Table != others.Table
	}
	return r
}

// Peers adds the routes to some peers of the daemon. It pings the first two next hops that have a static neighbour entry.
func Peers(s *facts.Snapshot, peers []netip.Addr) {
	silent := map[netip.Addr]bool{}
	for _, to := range peers {
		r := lookup(s.Daemon.Addresses, to, s.Daemon.Port)
		if e := s.Host.Neighbor(r.Route.Index, r.Hop); e != nil && e.Static() {
			if _, known := silent[r.Hop]; !known {
				silent[r.Hop] = len(silent) < 2 && echo(r.Hop, smallest) != nil
			}
			r.HopSilent = silent[r.Hop]
		}
		if s.Remotes == nil {
			s.Remotes = map[netip.Addr]*facts.Remote{}
		}
		if old := s.Remotes[to]; old != nil {
			r.Answers, r.Refused, r.Carries = old.Answers, old.Refused, old.Carries
		}
		s.Remotes[to] = r
	}
}

// Remotes probes the hosts to which other programs' VXLAN devices send.
func Remotes(ctx context.Context, s *facts.Snapshot) map[netip.Addr]*facts.Remote {
	set := remoteSet{remotes: map[netip.Addr]*facts.Remote{}, ports: map[netip.Addr][]uint16{}}
	for _, n := range s.Namespaces() {
		for _, tunnel := range n.Tunnels() {
			set.add(&s.Host, tunnel, n.Remotes(tunnel.Index))
		}
	}
	var (
		probing  sync.WaitGroup
		searches atomic.Int32
	)
	for _, to := range Sample(slices.Collect(maps.Keys(set.ports)), MaxHosts) {
		r := set.remotes[to]
		probing.Go(func() {
			r.Refused = slices.DeleteFunc(set.ports[to], func(port uint16) bool { return !refuses(netip.AddrPortFrom(to, port)) })
		})
		probing.Go(func() {
			pingRemote(ctx, to, r, &searches)
			hop := s.Host.Neighbor(r.Route.Index, r.Hop)
			r.HopSilent = hop != nil && hop.Static() && !r.Answers && r.Hop == to
		})
	}
	probing.Wait()
	return set.remotes
}

// remoteSet holds the remote VTEPs of some VXLAN devices.
type remoteSet struct {
	remotes map[netip.Addr]*facts.Remote
	ports   map[netip.Addr][]uint16 // the VXLAN ports to probe; only remotes with a route and a device that is up have any
}

// add looks up the routes to the remotes of a VXLAN device. It skips the host's own addresses.
func (s remoteSet) add(host *facts.Namespace, tunnel *facts.Link, remotes []netip.Addr) {
	var locals []netip.Addr
	if host.Owner(tunnel.VXLAN.Local) != nil {
		locals = append(locals, tunnel.VXLAN.Local)
	}
	port := tunnel.VXLAN.Port
	for _, to := range remotes {
		if s.remotes[to] == nil && host.Owner(to) == nil {
			s.remotes[to] = lookup(locals, to, port)
		}
		hasRoute := s.remotes[to] != nil && s.remotes[to].NoRoute == ""
		if hasRoute && tunnel.Up && !slices.Contains(s.ports[to], port) {
			s.ports[to] = append(s.ports[to], port)
		}
	}
}

// pingRemote sets r.Answers. It also sets r.Carries if the path is narrower than its route. searches counts such paths across
// all remotes, because only the first few are measured.
func pingRemote(ctx context.Context, to netip.Addr, r *facts.Remote, searches *atomic.Int32) {
	ping := methods(0)[0]
	r.Answers = ping.try(to, smallest) == nil
	if !r.Answers {
		return
	}
	err := ping.try(to, r.Route.MTU)
	if err == nil {
		return
	}
	count := searches.Add(1)
	if count > fewSearches {
		return
	}
	measured := ping.searchAfterLoss(ctx, to, r.Route.MTU, true, err)
	if measured.Size < r.Route.MTU {
		r.Carries = measured
	}
}

// refuses reports whether a host answers a datagram with ICMP port unreachable. An open VXLAN port discards it.
func refuses(to netip.AddrPort) bool {
	return errors.Is(exchange(unix.SOCK_DGRAM, 0, to, make([]byte, header.VXLANLen), func([]byte) bool { return true }), unix.ECONNREFUSED)
}

// InParallel calls probe for all elements at once, and returns the results in their order.
func InParallel[T, R any](all []T, probe func(T) R) []R {
	var probing sync.WaitGroup
	results := make([]R, len(all))
	for i, one := range all {
		probing.Go(func() { results[i] = probe(one) })
	}
	probing.Wait()
	return results
}

// Sample returns up to n elements at random, so another run checks others.
func Sample[T any](all []T, n int) []T {
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:min(n, len(all))]
}
