package pathprobe

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// SwarmGossipPort is a TCP port that is open between all nodes of a Swarm.
const SwarmGossipPort = 7946

// Target is a host whose path is measured.
type Target struct {
	Name string
	At   netip.AddrPort // an unfiltered TCP port, open or closed; 0 = try common ports
}

// Resolve reads HOST or HOST:PORT.
func Resolve(ctx context.Context, text string) (Target, error) {
	host, port := strings.Trim(text, "[]"), uint64(0)
	if h, p, err := net.SplitHostPort(text); err == nil {
		port, err = strconv.ParseUint(p, 10, 16)
		if err != nil || port == 0 {
			return Target{}, fmt.Errorf("%s has no port from 1 to 65535: write HOST or HOST:PORT", printable.Quote(text))
		}
		host = h
	}
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return Target{}, fmt.Errorf("%s does not resolve: check the name, or give the host's IP address", printable.Quote(host))
	}
	if a := all[0].Unmap(); a.IsGlobalUnicast() {
		return Target{host, netip.AddrPortFrom(a, uint16(port))}, nil
	}
	return Target{}, fmt.Errorf("%s is a loopback, link-local or multicast address: give the address of another host",
		printable.Quote(host))
}

// Paths measures the paths to hosts that the user has named.
func Paths(ctx context.Context, targets []Target) []facts.Path {
	wide := len(targets) <= fewSearches
	return InParallel(targets, func(t Target) facts.Path {
		p := pathTo(ctx, t)
		if p.method != nil {
			p.Carries = p.method.search(ctx, p.Address, p.Route.MTU, wide)
			p.Answers = p.Carries.Size > 0
		}
		return p.Path
	})
}

// Narrowest returns the narrowest of the paths to some hosts, and the hosts that it could not measure. It tries no size above limit, so a
// path that carries that much costs two probes. The size is 0 if no host answers.
func Narrowest(ctx context.Context, targets []Target, limit int) (narrowest facts.Path, silent []netip.Addr) {
	for batch := range slices.Chunk(targets, MaxHosts) {
		// Paths often share one narrow hop. The searches run in turn, so that the first one lowers the limit for the others.
		for _, p := range probeAtLimit(ctx, batch, limit) {
			if p.method != nil && p.Carries.Size == 0 {
				p.search(ctx, limit)
			}
			if p.Carries.Size == 0 {
				silent = append(silent, p.Address)
				continue
			}
			if narrowest.Carries.Size == 0 || p.Carries.Size < narrowest.Carries.Size {
				narrowest, limit = p.Path, p.Carries.Size
			}
		}
	}
	return narrowest, silent
}

// probedPath is a path with the kind of probe that its host answers.
type probedPath struct {
	facts.Path
	method *method // nil = there is no route, or the host answers no probe
}

// pathTo looks up the route to a host, and finds a probe that it answers.
func pathTo(ctx context.Context, t Target) (p probedPath) {
	p.Path = facts.Path{Name: t.Name, Address: t.At.Addr(), Remote: *lookup(nil, t.At.Addr(), 0)}
	if p.NoRoute == "" {
		p.method = answered(ctx, t.At)
	}
	return p
}

// probeAtLimit tries the largest allowed size on all paths in parallel. Carries.Size stays 0 for a path that does not carry it.
func probeAtLimit(ctx context.Context, targets []Target, limit int) []probedPath {
	return InParallel(targets, func(t Target) probedPath {
		p := pathTo(ctx, t)
		size := min(limit, p.Route.MTU)
		if p.method != nil && p.method.try(p.Address, size) == nil {
			p.Carries.Size = size
		}
		return p
	})
}

// search measures the path up to limit. It leaves the size 0 if ctx ends or the host goes down during the search.
func (p *probedPath) search(ctx context.Context, limit int) {
	p.Carries = p.method.search(ctx, p.Address, min(limit, p.Route.MTU), true)
	if p.Carries.Size == 0 {
		return
	}
	if err := p.method.try(p.Address, p.Carries.Size); err != nil {
		p.Carries.Size = 0
	}
}
