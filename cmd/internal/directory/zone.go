package directory

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/overlayd/names"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/vtep/link"
)

// zone answers for the DNS server of one network.
type zone struct {
	*Servers
	network string // ID
}

var (
	_ names.Directory = zone{}
	_ names.Policy    = zone{}
)

// networks returns those that a container is on. The one by which it asks comes first.
func (z zone) networks(from netip.Addr) (out []*statev1.Network) {
	ids := []string{z.network}
	if c := z.clients.Load().byEndpoint[z.replica.EndpointByIP(z.network, from).GetId()]; c != nil {
		ids = append(ids, c.networks...)
	}
	for i, id := range ids {
		if n := z.replica.Network(id); n != nil && !slices.Contains(ids[:i], id) {
			out = append(out, n)
		}
	}
	return out
}

func (z zone) Addresses(from netip.Addr, name string) ([]netip.Addr, bool) {
	short, network, full := strings.Cut(name, ".")
	if short == "" || strings.Contains(network, ".") {
		return nil, false
	}
	for _, n := range z.networks(from) {
		if full && n.Name != network {
			continue
		}
		out := convert.Addrs(z.replica.EndpointByName(n.Id, short).GetIps())
		for _, id := range z.Aliases.Find(short) {
			if e := z.replica.Endpoint(id); e.GetNetwork() == n.Id && e.Name != short {
				out = append(out, convert.Addrs(e.Ips)...)
			}
		}
		if len(out) > 0 {
			return out, true
		}
	}
	return nil, false
}

func (z zone) Name(from, address netip.Addr) (name string, inside bool) {
	for _, n := range z.networks(from) {
		if !convert.Contains(convert.Prefixes(n.Subnets), address) {
			continue
		}
		if e := z.replica.EndpointByIP(n.Id, address); e.GetName() != "" {
			return e.Name + "." + n.Name, true
		}
		return "", true
	}
	return "", false
}

// MayForward reports whether a client can reach the outside without the DNS server's help. Queries and answers carry data, so a
// client that cannot gets no forwarding.
func (z zone) MayForward(from netip.Addr) bool {
	if z.replica.Network(z.network).GetWayOut() {
		return true
	}
	clients := z.clients.Load()
	if e := z.replica.EndpointByIP(z.network, from); e != nil {
		return z.hasEgress(clients.byEndpoint[e.Id])
	}
	// A floating address, or a container of a routed network. Any endpoint that is allowed the address may be the sender.
	may := false
	for _, id := range clients.permitted[z.network] {
		if convert.Contains(convert.Prefixes(z.replica.Endpoint(id).GetAllowAddresses()), from) {
			if may = z.hasEgress(clients.byEndpoint[id]); !may {
				break
			}
		}
	}
	return may
}

// hasEgress reports whether a container is the host itself, as on a routed network, or is on a network that is not internal: one of
// the cluster, or one of its runtime. If in doubt it says no.
func (z zone) hasEgress(c *client) bool {
	if c == nil {
		return false
	}
	if c.namespace.Cookie == z.home || slices.ContainsFunc(c.networks, func(id string) bool { return z.replica.Network(id).GetWayOut() }) {
		return true
	}
	// Runtimes do not report their other networks. Concurrent queries share one check, which takes a thread.
	has, _, _ := z.uplinks.Do(c.path, func() (any, error) {
		ns, err := link.OpenNamespace(c.path)
		if err != nil {
			return false, nil
		}
		defer ns.Close()
		if c.namespace.Cookie != 0 && ns.ID() != c.namespace.Cookie {
			return false, nil // the path leads to another container now
		}
		devices, err := ns.ForeignUplinks()
		return slices.ContainsFunc(devices, func(device string) bool {
			return device == "" || !c.docker || z.Bridges == nil || !z.Bridges.Internal(device)
		}), err
	})
	return has == true
}
