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

// Underlay is what the hosts do with the traffic of both drivers. Reading it takes seconds.
type Underlay struct {
	Peers   []netip.Addr          // Docker's VXLAN addresses of the nodes that share a network with this one
	Devices map[netip.Addr]string // by which this host reaches each address of a node, or on which it has that address

	Examination
}

func (m *Migration) readUnderlay(ctx context.Context, s *Snapshot) (*Underlay, error) {
	peers, err := m.Docker.DataPathAddresses(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the addresses of Docker's overlay: %w", err)
	}
	u := &Underlay{Peers: peers, Devices: map[netip.Addr]string{}}
	all := slices.Concat(peers, s.NodeAddresses())
	for _, n := range s.Overlayd.Nodes {
		all = append(all, convert.Addrs(n.Addresses)...)
	}
	for _, a := range all {
		r, err := route.Lookup(route.Flow{Dst: a})
		if err == nil && r.Src != a { // otherwise it has no route, or is this host's
			u.Devices[a] = r.Device
		}
	}
	maps.Copy(u.Devices, ownAddresses())
	publishes := slices.ContainsFunc(s.Services, func(x *Service) bool { return len(x.Spec.MeshPorts()) > 0 })
	needsPaths := !m.Rollback && len(s.workingMembers()) > 1
	if (publishes || needsPaths) && s.Overlayd.Err == nil {
		u.Examination = m.examine(ctx, s)
	}
	return u, nil
}

// NodeAddresses returns the addresses by which the Swarm manages its nodes.
func (s *Snapshot) NodeAddresses() (out []netip.Addr) {
	for _, n := range s.Nodes {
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
func (p *Planner) comparePaths() {
	running := slices.DeleteFunc(slices.Clone(p.Nodes), func(n Node) bool { return !n.runsTasks() })
	if p.Underlay == nil || len(p.Nodes) < 2 || len(running) == 0 {
		return
	}
	if p.Overlayd.Err != nil { // a migration is refused for that, and a rollback may be the cure
		return
	}
	if !slices.ContainsFunc(p.Affected, p.Untouched) { // the traffic has both ways already
		return
	}
	// Before a rollback, Docker's overlay has no containers that would show its data path. By default that is the nodes' addresses.
	if len(p.Underlay.Peers) == 0 && p.Rollback {
		p.compareDevices(running, p.NodeAddresses())
		return
	}
	if len(p.Underlay.Peers) == 0 {
		p.Changes(PathKind, "unknown", "Docker's overlay has a data path between the nodes",
			"this engine has no overlay network that shows it, so it may differ from overlayd's",
			"run the command on a manager that runs a task")
		return
	}
	found := len(p.Plan.Invariants)
	p.compareDataPaths()
	if len(p.Plan.Invariants) > found {
		return
	}
	devices := p.compareDevices(running, p.Underlay.Peers)
	if len(p.Plan.Invariants) == found && len(devices) > 0 {
		p.Keeps(PathKind, "all", "this host sends the containers' traffic by "+strings.Join(devices, ", "))
	}
}

// compareDataPaths covers the nodes that have joined with --data-path-addr. The Swarm does not say which node has such an address.
func (p *Planner) compareDataPaths() {
	devices, management := p.Underlay.Devices, map[string]bool{}
	for _, a := range p.NodeAddresses() {
		management[devices[a]] = true
	}
	for _, peer := range p.Underlay.Peers {
		if devices[peer] == "" || management[devices[peer]] { // a floating IP differs from the node's address too
			continue
		}
		address := peer.String()
		usesOnlyDataPath := func(member *overlaydv1.Node) bool {
			isElsewhere := func(a netip.Addr) bool { return devices[a] != "" && devices[a] != devices[peer] }
			return slices.Contains(member.Addresses, address) && !slices.ContainsFunc(convert.Addrs(member.Addresses), isElsewhere)
		}
		if slices.ContainsFunc(p.Overlayd.Nodes, usesOnlyDataPath) {
			continue
		}
		p.Changes(PathKind, address, "Docker's overlay has the data path address "+address,
			"overlayd may send that node's traffic over another network",
			fmt.Sprintf("run `overlayctl node update --advertise %s --underlay INTERFACE` on that node, with the interface of that address",
				address))
	}
}

// compareDevices covers a Swarm on a VPN and a cluster beside it, or the reverse. It returns the devices that Docker uses.
func (p *Planner) compareDevices(nodes []Node, peers []netip.Addr) []string {
	used := map[string]bool{}
	for _, peer := range peers {
		used[p.Underlay.Devices[peer]] = true
	}
	delete(used, "")
	dockers := slices.Sorted(maps.Keys(used))
	for _, n := range nodes {
		if n.ID == p.NodeID || len(dockers) == 0 {
			continue
		}
		var ours []string
		for _, a := range convert.Addrs(p.Overlayd.memberOf(&n).GetAddresses()) {
			if p.Underlay.Devices[a] != "" {
				ours = append(ours, p.Underlay.Devices[a])
			}
		}
		if len(ours) == 0 || slices.ContainsFunc(ours, func(device string) bool { return used[device] }) {
			continue
		}
		name := n.Description.Hostname
		p.Changes(PathKind, name, "Docker's overlay leaves this host by "+strings.Join(dockers, ", "),
			fmt.Sprintf("overlayd reaches %s by %s", name, ours[0]),
			"run `overlayctl node update --advertise ADDRESS --underlay INTERFACE` on each node, "+
				"with the address and the interface of Docker's data path")
	}
	return dockers
}

// publishers returns the services that have ports in the routing mesh and have yet to move.
func (p *Planner) publishers() []*Service {
	return slices.DeleteFunc(slices.Clone(p.Affected), func(s *Service) bool { return !p.OnSource(s) || len(s.Spec.MeshPorts()) == 0 })
}

// compareEncryption leaves a destination that lacks the option of its source to checkDestination.
func (p *Planner) compareEncryption() {
	for _, m := range p.Moves {
		holds := "the network " + m.From.Name + " is encrypted"
		byClusterSetting := !m.From.Encrypted() && p.isEncrypted(&m.From)
		switch {
		case m.From.Encrypted() && m.To.Encrypted():
			p.Keeps(EncryptionKind, m.From.Name, holds)
		case p.Rollback && byClusterSetting && !m.To.Encrypted():
			p.Changes(EncryptionKind, m.From.Name, holds, "Docker's network will not be, because only the cluster's setting encrypts it",
				"keep it on overlayd")
		}
	}
	if len(p.publishers()) == 0 {
		return
	}
	const holds = "the routing mesh is encrypted between the nodes"
	dockers, ours := dockerapi.EncryptsIngress(p.DockerNetworks), p.Overlayd.ingress()
	switch {
	case p.Rollback && ours.GetEncrypted() && !dockers:
		p.Changes(EncryptionKind, "ingress", holds, "Docker's ingress network is not", "create that network again with --opt encrypted")
	case !p.Rollback && dockers && ours != nil && !ours.Encrypted:
		p.Changes(EncryptionKind, "ingress", holds, "overlayd's ingress network "+ours.Name+" is not",
			"run `overlayctl network rm "+ours.Name+"` while no service uses it, and overlayd creates an encrypted one")
	case dockers && (!p.Rollback || ours.GetEncrypted()):
		p.Keeps(EncryptionKind, "ingress", holds)
	}
}

// ingress returns overlayd's ingress network, or nil.
func (c *Cluster) ingress() *overlaydv1.ClusterNetwork {
	for _, n := range c.Networks {
		if n.Ingress {
			return n
		}
	}
	return nil
}

// comparePortFilters checks that the nodes' firewalls admit the same clients to both routing meshes.
func (p *Planner) comparePortFilters() {
	publishers := p.publishers()
	if p.Underlay == nil || len(publishers) == 0 || p.Overlayd.Err != nil {
		return
	}
	holds := "the nodes' firewalls decide who reaches the published ports of " + namesOf(publishers)
	if p.Underlay.Err != nil {
		p.Changes(PortsKind, "unknown", holds, "overlayd cannot read them ("+api.Message(p.Underlay.Err)+")",
			"see `overlayctl doctor --cluster`")
		return
	}
	for _, f := range p.Underlay.Filters {
		nodes := strings.Join(append([]string{f.Node}, f.OtherNodes...), ", ")
		p.Changes(PortsKind, f.Node, holds, "on "+nodes+", "+f.Problem, f.Remedy)
	}
	unchecked := p.uncheckedFirewalls()
	if len(unchecked) > 0 {
		p.Changes(PortsKind, "unknown", holds, "overlayd on "+strings.Join(unchecked, ", ")+" has not reported its firewall",
			"see `overlayctl doctor --cluster`, upgrade nodes older than 0.5.0")
		return
	}
	if len(p.Underlay.Filters) == 0 {
		p.Keeps(PortsKind, "all", holds)
	}
}

// uncheckedFirewalls returns the members that serve the routing mesh, and whose firewalls are unknown.
func (p *Planner) uncheckedFirewalls() (names []string) {
	for _, n := range p.Nodes {
		member := p.Overlayd.memberOf(&n)
		if n.ready() && member != nil && !slices.Contains(p.Underlay.Checked, member.Name) {
			names = append(names, member.Name)
		}
	}
	return names
}
