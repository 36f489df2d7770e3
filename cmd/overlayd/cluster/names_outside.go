package cluster

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/overlayd/names"
	"github.com/overlayd/overlayd/vtep/link"
)

var _ names.Policy = directory{}

// MayForward reports whether a client can reach the outside without the DNS server's help. Queries and answers carry data, so a
// client that cannot gets no forwarding.
func (d directory) MayForward(client netip.Addr) bool {
	t := d.f.cp.Tables()
	if t.Network(d.network).GetWayOut() {
		return true
	}
	clients := d.f.naming.clients.Load()
	if e := t.EndpointByIP(d.network, client); e != nil {
		return d.hasEgress(clients.byEndpoint[e.Id])
	}
	// A floating address, or a container of a routed network. Any endpoint that is allowed the address may be the sender.
	may := false
	for _, id := range clients.permitted[d.network] {
		if e := t.Endpoint(id); e != nil && slices.ContainsFunc(permitOf(e).Addresses, func(p netip.Prefix) bool { return p.Contains(client) }) {
			if may = d.hasEgress(clients.byEndpoint[id]); !may {
				break
			}
		}
	}
	return may
}

// hasEgress reports whether a container is the host itself, as on a routed network, or is on a network that is not internal: one of
// the cluster, or one of its runtime. If in doubt it says no.
func (d directory) hasEgress(c *dnsClient) bool {
	if c == nil {
		return false
	}
	t := d.f.cp.Tables()
	if c.namespace.Cookie == d.f.home || slices.ContainsFunc(c.networks, func(id string) bool { return t.Network(id).GetWayOut() }) {
		return true
	}
	// Runtimes do not report their other networks. Concurrent queries share one check, which takes a thread.
	has, _, _ := d.f.naming.uplinks.Do(c.path, func() (any, error) {
		ns, err := link.OpenNamespace(c.path)
		if err != nil {
			return false, nil
		}
		defer ns.Close()
		if c.namespace.Cookie != 0 && ns.ID() != c.namespace.Cookie {
			return false, nil // the path leads to another container now
		}
		devices, err := ns.ForeignUplinks()
		bridges := d.f.naming.bridges
		return slices.ContainsFunc(devices, func(device string) bool {
			return device == "" || !c.docker || bridges == nil || !bridges.Internal(device)
		}), err
	})
	return has == true
}
