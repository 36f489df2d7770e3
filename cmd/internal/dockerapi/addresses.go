package dockerapi

import (
	"context"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// OverlayPeers returns the VXLAN addresses of the nodes that share one of Docker's overlay networks with this engine, and its own.
func (e Client) OverlayPeers(ctx context.Context) (peers []netip.Addr, err error) {
	var networks []struct{ ID string }
	err = e.Get(ctx, "/networks?"+filter("driver", "overlay"), &networks)
	for _, n := range networks {
		var details struct{ Peers []struct{ IP string } }
		if err := e.Get(ctx, "/networks/"+url.PathEscape(n.ID), &details); err != nil && !IsNotFound(err) {
			return nil, err
		}
		for _, p := range details.Peers {
			if a, err := netip.ParseAddr(p.IP); err == nil {
				peers = append(peers, a)
			}
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return slices.Compact(peers), err
}

// ContainerAddresses maps addresses on the engine's bridges to container names, on a best-effort basis. It inspects the
// networks, because only they list the addresses on docker_gwbridge.
func (e Client) ContainerAddresses(ctx context.Context) map[netip.Addr]string {
	var containers, networks []struct {
		ID    string
		Names []string
	}
	if e.Get(ctx, "/containers/json", &containers) != nil || e.Get(ctx, "/networks?"+filter("driver", "bridge"), &networks) != nil {
		return nil
	}
	out := map[netip.Addr]string{}
	for _, n := range networks {
		var details struct {
			Containers map[string]struct{ IPv4Address, IPv6Address string }
		}
		_ = e.Get(ctx, "/networks/"+url.PathEscape(n.ID), &details) // its containers then have no names
		for _, c := range containers {
			for _, text := range []string{details.Containers[c.ID].IPv4Address, details.Containers[c.ID].IPv6Address} {
				if p, err := netip.ParsePrefix(text); err == nil && len(c.Names) > 0 {
					out[p.Addr()] = strings.TrimPrefix(c.Names[0], "/")
				}
			}
		}
	}
	return out
}
