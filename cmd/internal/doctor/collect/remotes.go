package collect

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

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/route"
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
	} else if routes, _ := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{SrcAddr: r.Route.Src.AsSlice()}); len(routes) > 0 {
		r.Hop = cmp.Or(address(routes[0].Gw), to)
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

// probeRemotes probes the hosts to which other programs' VXLAN devices send.
func probeRemotes(ctx context.Context, s *facts.Snapshot) map[netip.Addr]*facts.Remote {
	out, ports := map[netip.Addr]*facts.Remote{}, map[netip.Addr][]uint16{}
	for _, n := range s.Namespaces() {
		for _, l := range n.Tunnels() {
			var locals []netip.Addr
			if s.Host.Owner(l.VXLAN.Local) != nil {
				locals = append(locals, l.VXLAN.Local)
			}
			for _, to := range n.Remotes(l.Index) {
				if out[to] == nil && s.Host.Owner(to) == nil {
					out[to] = lookup(locals, to, l.VXLAN.Port)
				}
				if out[to] != nil && out[to].NoRoute == "" && l.Up && !slices.Contains(ports[to], l.VXLAN.Port) {
					ports[to] = append(ports[to], l.VXLAN.Port)
				}
			}
		}
	}
	var (
		probing  sync.WaitGroup
		searches atomic.Int32
	)
	for _, to := range sample(slices.Collect(maps.Keys(ports)), MaxHosts) {
		r := out[to]
		probing.Go(func() {
			var asking sync.WaitGroup
			asking.Go(func() {
				r.Refused = slices.DeleteFunc(ports[to], func(port uint16) bool { return !refuses(netip.AddrPortFrom(to, port)) })
			})
			ping := methods(0)[0]
			r.Answers = ping.try(to, smallest) == nil
			if r.Answers && ping.try(to, r.Route.MTU) != nil && searches.Add(1) <= fewSearches {
				if m := ping.search(ctx, to, r.Route.MTU, true); m.Size < r.Route.MTU {
					r.Carries = m
				}
			}
			asking.Wait()
			e := s.Host.Neighbor(r.Route.Index, r.Hop)
			r.HopSilent = e != nil && e.Static() && !r.Answers && r.Hop == to
		})
	}
	probing.Wait()
	return out
}

// refuses reports whether a host answers a datagram with ICMP port unreachable. An open VXLAN port discards it.
func refuses(to netip.AddrPort) bool {
	return errors.Is(exchange(unix.SOCK_DGRAM, 0, to, make([]byte, header.VXLANLen), func([]byte) bool { return true }), unix.ECONNREFUSED)
}

// sample returns up to n elements at random, so another run checks others.
func sample[T any](all []T, n int) []T {
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:min(n, len(all))]
}
