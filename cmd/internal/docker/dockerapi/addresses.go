package dockerapi

import (
	"context"
	"net/netip"
	"net/url"
	"slices"
)

// overlayDetails has the nodes of one of Docker's overlay networks.
type overlayDetails struct {
	Peers    []struct{ IP string }
	Services map[string]struct { // only in a verbose answer
		Tasks []struct {
			Info struct {
				HostIP string `json:"Host IP"`
			}
		}
	}
}

// OverlayPeers returns the advertised addresses of the nodes that share one of Docker's overlay networks with this engine, and its own.
func (e Client) OverlayPeers(ctx context.Context) ([]netip.Addr, error) {
	return e.overlayAddresses(ctx, "", func(d *overlayDetails) (out []string) {
		for _, p := range d.Peers {
			out = append(out, p.IP)
		}
		return out
	})
}

// DataPathAddresses returns the VXLAN addresses of the nodes with containers on those networks. They differ from the advertised ones with
// --data-path-addr, which the engine reports nowhere else.
func (e Client) DataPathAddresses(ctx context.Context) ([]netip.Addr, error) {
	return e.overlayAddresses(ctx, "?verbose=true", func(d *overlayDetails) (out []string) {
		for _, s := range d.Services {
			for _, t := range s.Tasks {
				out = append(out, t.Info.HostIP)
			}
		}
		return out
	})
}

// overlayAddresses returns the sorted addresses that pick finds in all overlay networks.
func (e Client) overlayAddresses(ctx context.Context, query string, pick func(*overlayDetails) []string) (all []netip.Addr, err error) {
	var networks []struct{ ID string }
	err = e.Get(ctx, "/networks?"+filter("driver", "overlay"), &networks)
	for _, n := range networks {
		var details overlayDetails
		if err := e.Get(ctx, "/networks/"+url.PathEscape(n.ID)+query, &details); err != nil && !IsNotFound(err) {
			return nil, err
		}
		for _, text := range pick(&details) {
			if a, err := netip.ParseAddr(text); err == nil {
				all = append(all, a)
			}
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all), err
}
