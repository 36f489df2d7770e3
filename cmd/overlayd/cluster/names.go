package cluster

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"github.com/overlayd/overlayd/cmd/overlayd/docker"
	"github.com/overlayd/overlayd/cmd/overlayd/names"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// naming is the DNS server of each network that is up here. Follower.mu guards files and servers.
type naming struct {
	forwarder *names.Forwarder
	files     *names.Files
	servers   map[string]*names.Server   // by the ID of the network
	clients   atomic.Pointer[dnsClients] // replaced as a whole, so queries do not wait for changes
	uplinks   singleflight.Group         // by the path of a container's namespace
	bridges   *docker.Bridges            // nil: there is no engine to ask
}

// dnsClients are the containers of this host, as the DNS servers need them.
type dnsClients struct {
	byEndpoint map[string]*dnsClient // by the ID of any of its endpoints
	permitted  map[string][]string   // IDs of the endpoints that are allowed further addresses, by the ID of the network
}

// dnsClient is one container.
type dnsClient struct {
	networks  []string      // IDs; it may ask for the names on them
	path      string        // of its network namespace
	namespace link.Identity // zero if unknown
	docker    bool
}

// ServeNames gives the containers of this host a DNS server on each network. The server asks the resolvers in
// resolvConf for names that are no endpoints. Files below netnsDir lead the containers to it. Call it once, before
// Run.
func (f *Follower) ServeNames(resolvConf, netnsDir string, log *slog.Logger) {
	var earlier []string
	for _, a := range f.attached {
		earlier = append(earlier, a.NetNS)
	}
	n := &naming{files: names.NewFiles(netnsDir, log, earlier...), servers: map[string]*names.Server{}}
	n.forwarder = names.NewForwarder(resolvConf, f.answersAt, log)
	n.clients.Store(&dnsClients{})
	f.naming = n
}

// answersAt reports whether a DNS server of a network answers at an address.
func (f *Follower) answersAt(a netip.Addr) bool {
	if vtep.IsResolver(a) {
		return true
	}
	return slices.ContainsFunc(f.cp.Tables().Networks(), func(n *statev1.Network) bool { return slices.Contains(gateways(n), a) })
}

// startNames starts the DNS server of a network. f.mu is held.
func (f *Follower) startNames(id string, n *network) error {
	v, can := f.vtep.(resolving)
	if f.naming == nil || f.naming.servers[id] != nil || !can {
		return nil
	}
	udp, tcp, err := v.ListenDNS(n.vtepName)
	if errors.Is(err, vtep.ErrNoDNS) {
		return nil
	}
	if err != nil {
		return err
	}
	s, err := names.Serve(udp, tcp, directory{f, id}, f.naming.forwarder)
	if err != nil {
		return err
	}
	f.naming.servers[id] = s
	return nil
}

// stopNames stops the DNS server of a network before the network goes. f.mu is held.
func (f *Follower) stopNames(id string) {
	if f.naming == nil || f.naming.servers[id] == nil {
		return
	}
	if err := f.naming.servers[id].Close(); err != nil {
		f.log.Warn("a DNS server did not shut down cleanly", "error", err)
	}
	delete(f.naming.servers, id)
}

// stopAllNames also removes the files, because nobody answers at their address now. A program that has read one gets
// answers from the next daemon.
func (f *Follower) stopAllNames() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.naming != nil {
		for id := range f.naming.servers {
			f.stopNames(id)
		}
		f.naming.files.Set(nil, nil)
	}
}

// nameAttached records the networks of each container, and writes the files that lead them to the DNS server. f.mu is
// held.
func (f *Follower) nameAttached() {
	if f.naming == nil {
		return
	}
	containers := byContainer(f.attached)
	clients := &dnsClients{byEndpoint: make(map[string]*dnsClient, len(f.attached)), permitted: map[string][]string{}}
	resolvers := make(map[string][]netip.Addr, len(containers))
	for _, all := range containers {
		c := &dnsClient{path: all[0].path(), namespace: all[0].Namespace, docker: all[0].Handover}
		for _, a := range all {
			if a.Removing || a.taken {
				continue // the container has left this network
			}
			c.networks, clients.byEndpoint[a.ID] = append(c.networks, a.Network), c
			if len(a.Allowed) > 0 {
				clients.permitted[a.Network] = append(clients.permitted[a.Network], a.ID)
			}
			if f.naming.servers[a.Network] == nil {
				continue
			}
			if r := a.resolver(); !slices.Contains(resolvers[a.NetNS], r) {
				resolvers[a.NetNS] = append(resolvers[a.NetNS], r)
			}
		}
	}
	f.naming.clients.Store(clients)
	f.naming.files.Set(resolvers, f.naming.forwarder.Search())
}

// containerKey tells containers apart.
type containerKey struct {
	link.Identity
	boot string // identities repeat after a reboot
	path string // where there is no identity: a tool has the interface, or an earlier version wrote the file
}

// byContainer groups attachments by their container. Each group is sorted by ID.
func byContainer(attached map[string]*attachment) map[containerKey][]*attachment {
	out := make(map[containerKey][]*attachment, len(attached))
	for _, a := range attached {
		out[a.container()] = append(out[a.container()], a)
	}
	for _, all := range out {
		slices.SortFunc(all, func(a, b *attachment) int { return strings.Compare(a.ID, b.ID) })
	}
	return out
}

func (a *attachment) container() containerKey {
	if a.Namespace == (link.Identity{}) {
		return containerKey{path: names.NetNS(a.NetNS)}
	}
	return containerKey{Identity: a.Namespace, boot: a.Boot}
}

// resolver returns the address at which a container finds the DNS server of the network.
func (a *attachment) resolver() netip.Addr {
	var own []netip.Prefix
	for _, t := range a.IPs {
		if ip, err := netip.ParseAddr(t); err == nil {
			own = append(own, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	return vtep.ResolverFor(own)
}

// resolver returns the address at which an endpoint of this host finds the DNS server of its network, or "".
func (f *Follower) resolver(e *statev1.Endpoint) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[e.Id]
	if a == nil || f.naming == nil || f.naming.servers[e.Network] == nil {
		return ""
	}
	return a.resolver().String()
}

// directory answers for the DNS server of one network from the node's own copy, so it needs no managers.
type directory struct {
	f       *Follower
	network string // ID
}

var _ names.Directory = directory{}

// networks are those that a container is on, the one by which it asks first.
func (d directory) networks(client netip.Addr) []*statev1.Network {
	t := d.f.cp.Tables()
	ids := []string{d.network}
	if e := t.EndpointByIP(d.network, client); e != nil {
		if c := d.f.naming.clients.Load().byEndpoint[e.Id]; c != nil {
			for _, id := range c.networks {
				if !slices.Contains(ids, id) {
					ids = append(ids, id)
				}
			}
		}
	}
	var out []*statev1.Network
	for _, id := range ids {
		if n := t.Network(id); n != nil {
			out = append(out, n)
		}
	}
	return out
}

func (d directory) Addresses(client netip.Addr, name string) ([]netip.Addr, bool) {
	short, network, full := strings.Cut(name, ".")
	if short == "" || strings.Contains(network, ".") {
		return nil, false
	}
	for _, n := range d.networks(client) {
		if full && n.Name != network {
			continue
		}
		t := d.f.cp.Tables()
		all := []*statev1.Endpoint{t.EndpointByName(n.Id, short)}
		for _, id := range d.f.aliases.find(short) {
			if e := t.Endpoint(id); e.GetNetwork() == n.Id && e.Name != short {
				all = append(all, e)
			}
		}
		var out []netip.Addr
		for _, e := range all {
			for _, text := range e.GetIps() {
				if ip, err := netip.ParseAddr(text); err == nil {
					out = append(out, ip)
				}
			}
		}
		if len(out) > 0 {
			return out, true
		}
	}
	return nil, false
}

func (d directory) Name(client, address netip.Addr) (name string, inside bool) {
	for _, n := range d.networks(client) {
		if !slices.ContainsFunc(n.Subnets, func(s string) bool { p, err := netip.ParsePrefix(s); return err == nil && p.Contains(address) }) {
			continue
		}
		if e := d.f.cp.Tables().EndpointByIP(n.Id, address); e != nil && e.Name != "" {
			return e.Name + "." + n.Name, true
		}
		return "", true
	}
	return "", false
}
