package migrate

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// underlay is what the hosts do with the traffic of both drivers. Reading it takes seconds.
type underlay struct {
	peers   []netip.Addr          // Docker's VXLAN addresses of the nodes that share a network with this one
	devices map[netip.Addr]string // by which this host reaches each address of a node, or on which it has that address

	examination
}

func (m *Migration) readUnderlay(ctx context.Context, s *snapshot) (*underlay, error) {
	peers, err := m.Docker.DataPathAddresses(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the addresses of Docker's overlay: %w", err)
	}
	u := &underlay{peers: peers, devices: map[netip.Addr]string{}}
	all := slices.Concat(peers, s.nodeAddresses())
	for _, n := range s.cluster.nodes {
		all = append(all, convert.Addrs(n.Addresses)...)
	}
	for _, a := range all {
		r, err := route.Lookup(route.Flow{Dst: a})
		if err == nil && r.Src != a { // otherwise it has no route, or is this host's
			u.devices[a] = r.Device
		}
	}
	maps.Copy(u.devices, ownAddresses())
	publishes := slices.ContainsFunc(s.services, func(x *service) bool { return len(x.Spec.meshPorts()) > 0 })
	needsPaths := !m.Rollback && len(s.workingMembers()) > 1
	if (publishes || needsPaths) && s.cluster.err == nil {
		u.examination = m.examine(ctx, s)
	}
	return u, nil
}

// nodeAddresses returns the addresses by which the Swarm manages its nodes.
func (s *snapshot) nodeAddresses() (out []netip.Addr) {
	for _, n := range s.nodes {
		out = append(out, convert.Addrs(n.addresses())...)
	}
	return out
}

// ownAddresses returns the device of each address of this host. It skips what it cannot read, which then counts as unknown.
func ownAddresses() map[netip.Addr]string {
	out := map[netip.Addr]string{}
	devices, _ := net.Interfaces()
	for _, device := range devices {
		addresses, _ := device.Addrs()
		for _, a := range addresses {
			p, err := netip.ParsePrefix(a.String())
			if err == nil && device.Flags&net.FlagLoopback == 0 {
				out[p.Addr()] = device.Name
			}
		}
	}
	return out
}

// comparePaths checks that both drivers send between the nodes by the same interfaces.
func (p *planner) comparePaths() {
	running := slices.DeleteFunc(slices.Clone(p.nodes), func(n node) bool { return !n.runsTasks() })
	if p.underlay == nil || len(p.nodes) < 2 || len(running) == 0 {
		return
	}
	if p.cluster.err != nil { // a migration is refused for that, and a rollback may be the cure
		return
	}
	if !slices.ContainsFunc(p.affected, p.untouched) { // the traffic has both ways already
		return
	}
	// Before a rollback, Docker's overlay has no containers that would show its data path. By default that is the nodes' addresses.
	if len(p.underlay.peers) == 0 && p.Rollback {
		p.compareDevices(running, p.nodeAddresses())
		return
	}
	if len(p.underlay.peers) == 0 {
		p.changes(pathKind, "unknown", "Docker's overlay has a data path between the nodes",
			"this engine has no overlay network that shows it, so it may differ from overlayd's",
			"run the command on a manager that runs a task")
		return
	}
	found := len(p.out.Invariants)
	p.compareDataPaths()
	if len(p.out.Invariants) > found {
		return
	}
	devices := p.compareDevices(running, p.underlay.peers)
	if len(p.out.Invariants) == found && len(devices) > 0 {
		p.keeps(pathKind, "all", "this host sends the containers' traffic by "+strings.Join(devices, ", "))
	}
}

// compareDataPaths covers the nodes that have joined with --data-path-addr. The Swarm does not say which node has such an address.
func (p *planner) compareDataPaths() {
	devices, management := p.underlay.devices, map[string]bool{}
	for _, a := range p.nodeAddresses() {
		management[devices[a]] = true
	}
	for _, peer := range p.underlay.peers {
		if devices[peer] == "" || management[devices[peer]] { // a floating IP differs from the node's address too
			continue
		}
		address := peer.String()
		usesOnlyDataPath := func(member *overlaydv1.Node) bool {
			isElsewhere := func(a netip.Addr) bool { return devices[a] != "" && devices[a] != devices[peer] }
			return slices.Contains(member.Addresses, address) && !slices.ContainsFunc(convert.Addrs(member.Addresses), isElsewhere)
		}
		if slices.ContainsFunc(p.cluster.nodes, usesOnlyDataPath) {
			continue
		}
		p.changes(pathKind, address, "Docker's overlay has the data path address "+address,
			"overlayd may send that node's traffic over another network",
			fmt.Sprintf("run `overlayctl node update --advertise %s --underlay INTERFACE` on that node, with the interface of that address",
				address))
	}
}

// compareDevices covers a Swarm on a VPN and a cluster beside it, or the reverse. It returns the devices that Docker uses.
func (p *planner) compareDevices(nodes []node, peers []netip.Addr) []string {
	used := map[string]bool{}
	for _, peer := range peers {
		used[p.underlay.devices[peer]] = true
	}
	delete(used, "")
	dockers := slices.Sorted(maps.Keys(used))
	for _, n := range nodes {
		if n.ID == p.NodeID || len(dockers) == 0 {
			continue
		}
		var ours []string
		for _, a := range convert.Addrs(p.cluster.memberOf(&n).GetAddresses()) {
			if p.underlay.devices[a] != "" {
				ours = append(ours, p.underlay.devices[a])
			}
		}
		if len(ours) == 0 || slices.ContainsFunc(ours, func(device string) bool { return used[device] }) {
			continue
		}
		name := n.Description.Hostname
		p.changes(pathKind, name, "Docker's overlay leaves this host by "+strings.Join(dockers, ", "),
			fmt.Sprintf("overlayd reaches %s by %s", name, ours[0]),
			"run `overlayctl node update --advertise ADDRESS --underlay INTERFACE` on each node, "+
				"with the address and the interface of Docker's data path")
	}
	return dockers
}

// publishers returns the services that have ports in the routing mesh and have yet to move.
func (p *planner) publishers() []*service {
	return slices.DeleteFunc(slices.Clone(p.affected), func(s *service) bool { return !p.onSource(s) || len(s.Spec.meshPorts()) == 0 })
}

// compareEncryption has nothing to refuse for the networks of a move, because checkDestination does that.
func (p *planner) compareEncryption() {
	for _, m := range p.moves {
		if m.from.Encrypted() && m.to.Encrypted() {
			p.keeps(encryptionKind, m.from.Name, "the network "+m.from.Name+" is encrypted")
		}
	}
	if len(p.publishers()) == 0 {
		return
	}
	const holds = "the routing mesh is encrypted between the nodes"
	dockers, ours := dockerapi.EncryptsIngress(p.networks), p.cluster.ingress()
	switch {
	case p.Rollback && ours.GetEncrypted() && !dockers:
		p.changes(encryptionKind, "ingress", holds, "Docker's ingress network is not", "create that network again with --opt encrypted")
	case !p.Rollback && dockers && ours != nil && !ours.Encrypted:
		p.changes(encryptionKind, "ingress", holds, "overlayd's ingress network "+ours.Name+" is not",
			"run `overlayctl network rm "+ours.Name+"` while no service uses it, and overlayd creates an encrypted one")
	case dockers && (!p.Rollback || ours.GetEncrypted()):
		p.keeps(encryptionKind, "ingress", holds)
	}
}

// ingress returns overlayd's ingress network, or nil.
func (c *cluster) ingress() *overlaydv1.ClusterNetwork {
	for _, n := range c.networks {
		if n.Ingress {
			return n
		}
	}
	return nil
}

// comparePortFilters checks that the nodes' firewalls admit the same clients to both routing meshes.
func (p *planner) comparePortFilters() {
	publishers := p.publishers()
	if p.underlay == nil || len(publishers) == 0 || p.cluster.err != nil {
		return
	}
	holds := "the nodes' firewalls decide who reaches the published ports of " + namesOf(publishers)
	if p.underlay.err != nil {
		p.changes(portsKind, "unknown", holds, "overlayd cannot read them ("+api.Message(p.underlay.err)+")",
			"see `overlayctl doctor --cluster`")
		return
	}
	for _, f := range p.underlay.filters {
		nodes := strings.Join(append([]string{f.Node}, f.OtherNodes...), ", ")
		p.changes(portsKind, f.Node, holds, "on "+nodes+", "+f.Problem, f.Remedy)
	}
	unchecked := p.uncheckedFirewalls()
	if len(unchecked) > 0 {
		p.changes(portsKind, "unknown", holds, "overlayd on "+strings.Join(unchecked, ", ")+" has not reported its firewall",
			"see `overlayctl doctor --cluster`, upgrade nodes older than 0.5.0")
		return
	}
	if len(p.underlay.filters) == 0 {
		p.keeps(portsKind, "all", holds)
	}
}

// uncheckedFirewalls returns the members that serve the routing mesh, and whose firewalls are unknown.
func (p *planner) uncheckedFirewalls() (names []string) {
	for _, n := range p.nodes {
		member := p.cluster.memberOf(&n)
		if n.ready() && member != nil && !slices.Contains(p.underlay.checked, member.Name) {
			names = append(names, member.Name)
		}
	}
	return names
}
