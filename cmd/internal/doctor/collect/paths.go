package collect

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/internal/printable"
)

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
	return Target{}, fmt.Errorf("%s is a loopback, link-local or multicast address: give the address of another host", printable.Quote(host))
}

// Paths measures the paths to hosts that the user has named.
func Paths(ctx context.Context, targets []Target) []facts.Path {
	var probing sync.WaitGroup
	all, wide := make([]facts.Path, len(targets)), len(targets) <= fewSearches
	for i, t := range targets {
		p := &all[i]
		p.Name, p.Address, p.Remote = t.Name, t.At.Addr(), *lookup(nil, t.At.Addr(), 0)
		if p.NoRoute == "" {
			probing.Go(func() {
				if m := answered(ctx, t.At); m != nil {
					p.Answers, p.Carries = true, m.search(ctx, p.Address, p.Route.MTU, wide)
				}
			})
		}
	}
	probing.Wait()
	return all
}

// Narrowest returns the narrowest of the paths to some hosts, and the hosts that answer no probe. It tries no size above limit, so a
// path that carries that much costs two probes. The size is 0 if no host answers.
func Narrowest(ctx context.Context, targets []Target, limit int) (narrowest facts.Path, silent []netip.Addr) {
	for batch := range slices.Chunk(targets, MaxHosts) {
		var probing sync.WaitGroup
		paths, ways := make([]facts.Path, len(batch)), make([]*method, len(batch))
		for i, t := range batch {
			p := &paths[i]
			p.Name, p.Address, p.Remote = t.Name, t.At.Addr(), *lookup(nil, t.At.Addr(), 0)
			if p.NoRoute != "" {
				continue
			}
			probing.Go(func() {
				size := min(limit, p.Route.MTU)
				ways[i] = answered(ctx, t.At)
				if ways[i] != nil && ways[i].try(p.Address, size) == nil {
					p.Carries.Size = size
				}
			})
		}
		probing.Wait()
		for i, p := range paths {
			if m := ways[i]; m != nil && p.Carries.Size == 0 { // they often share one narrow hop, so the first search serves the others
				p.Carries = m.search(ctx, p.Address, min(limit, p.Route.MTU), true)
				if m.try(p.Address, p.Carries.Size) != nil { // it has gone down during the search
					p.Carries.Size = 0
				}
			}
			if p.Carries.Size == 0 {
				silent = append(silent, p.Address)
			} else if narrowest.Carries.Size == 0 || p.Carries.Size < narrowest.Carries.Size {
				narrowest, limit = p, p.Carries.Size
			}
		}
	}
	return narrowest, silent
}
