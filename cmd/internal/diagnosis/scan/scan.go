package scan

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// Options are what the caller knows of overlayd's own namespaces.
type Options struct {
	Networks  map[string]string // the names of the networks, by the names of their bridge namespaces
	Endpoints map[string]string // the names of the endpoints, by MAC address
}

// Host returns the host's own namespace.
func Host() (*facts.Namespace, error) {
	host := newHost()
	_, err := readHere(host)
	return host, err
}

func newHost() *facts.Namespace {
	return &facts.Namespace{Role: facts.Host, Inode: nsfile.Inode("/proc/self/ns/net")}
}

// readHere fills n with the links and tables of the calling thread's namespace.
func readHere(n *facts.Namespace) ([]Device, error) {
	all, err := Devices(Here)
	if err != nil {
		return nil, fmt.Errorf("list the network devices: %w", err)
	}
	for _, d := range all {
		n.Links = append(n.Links, d.Link)
	}
	if err := readTables(n); err != nil {
		return nil, fmt.Errorf("list the addresses, routes and neighbours: %w", err)
	}
	return all, nil
}

// Namespaces returns the host's namespace, and those of its containers and of the bridges between them, without their firewalls.
// Without root, inner is empty. Other hosts may be namespaces of the same kernel, so it follows veth pairs from the host, but not
// its uplinks.
func Namespaces(o Options) (host *facts.Namespace, inner []*facts.Namespace, err error) {
	host = newHost()
	hostDevices, err := readHere(host)
	if err != nil {
		return nil, nil, err
	}
	s := &scanner{host: host, visited: map[int]*visitedNamespace{}, files: map[int]nsfile.File{}}
	s.visitNetworks(o.Networks)
	s.visitOverlays()

	s.unidentified = Files(host.Inode)
	// The host has no ID of its own until the kernel needs one, which is when it first lists a container's veth for us.
	s.hostID = nsfile.AssignID("/proc/self/ns/net")
	s.identifyFiles()
	s.followHostVeths(hostDevices)
	s.followBridgePorts()
	if s.lacksFile() {
		s.identifyFiles() // listing the devices has assigned more IDs
	}

	for i, d := range hostDevices {
		if d.Kind == "veth" {
			host.Links[i].Peer.Namespace = s.peerInode(d, host.Inode)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.visited)) {
		if n := s.read(id); n != nil {
			inner = append(inner, n)
		}
	}
	nameByMAC(o.Endpoints, inner)
	return host, inner, nil
}

// scanner is the state of one scan. The key of each map is the ID (nsid) that a namespace has in the host's namespace.
type scanner struct {
	host         *facts.Namespace
	hostID       int
	visited      map[int]*visitedNamespace
	files        map[int]nsfile.File
	unidentified []nsfile.File // the files of namespaces that have no ID yet
}

// visitedNamespace is a namespace whose devices have been listed.
type visitedNamespace struct {
	*facts.Namespace
	devices []Device
}

// visit lists the devices of a namespace. The first visit sets its role and name. The result is nil if id names no other
// namespace, or if that namespace is gone or closed to the caller.
func (s *scanner) visit(id int, role facts.Role, name string) *visitedNamespace {
	if id == Here {
		return nil
	}
	if n := s.visited[id]; n != nil {
		return n
	}
	list, err := Devices(id)
	if err != nil {
		return nil
	}
	n := &visitedNamespace{&facts.Namespace{Role: role, Name: name}, list}
	s.visited[id] = n
	return n
}

// visitNetworks visits the namespaces of overlayd's networks. networks maps the name of a namespace to that of its network.
func (s *scanner) visitNetworks(networks map[string]string) {
	for sandbox, network := range networks {
		s.visit(nsfile.AssignID(filepath.Join(netname.Dir, sandbox)), facts.Network, network)
	}
}

// visitOverlays visits the namespaces that hold the VXLAN devices of other programs.
func (s *scanner) visitOverlays() {
	tunnels, _ := vxlans.List()
	for _, t := range tunnels {
		if !t.Elsewhere || t.Own {
			continue
		}
		n := s.visit(t.Namespace, facts.Overlay, fmt.Sprint("with VNI ", t.VNI))
		if n == nil {
			continue
		}
		for _, d := range n.devices {
			if d.Index == t.Index && d.VXLAN != nil {
				d.VXLAN.Swarm = t.Owner == vxlans.Swarm
				d.VXLAN.Encrypted = d.VXLAN.Swarm && dockerEncrypts(d.MTU)
			}
		}
	}
}

// identifyFiles moves each file whose namespace has an ID by now from s.unidentified to s.files.
func (s *scanner) identifyFiles() {
	files := s.unidentified
	s.unidentified = nil
	for i, id := range nsfile.IDs(files) {
		if id == nsfile.NoID {
			s.unidentified = append(s.unidentified, files[i])
		} else {
			s.files[id] = files[i]
		}
	}
}

// lacksFile reports whether the file of a visited namespace is unknown.
func (s *scanner) lacksFile() bool {
	for id := range s.visited {
		if s.files[id].Path == "" {
			return true
		}
	}
	return false
}

// followHostVeths visits the namespaces behind the host's veths, except those that belong to the network between hosts.
func (s *scanner) followHostVeths(hostDevices []Device) {
	uplinks := Uplinks(s.host)
	for _, d := range hostDevices {
		isUplink := uplinks[d.Index] || uplinks[d.Master]
		known := s.visited[d.Linked] != nil || d.Linked == s.hostID
		if d.Kind != "veth" || isUplink || known {
			continue
		}
		n := s.visit(d.Linked, facts.Container, "")
		if n == nil {
			continue
		}
		name := filepath.Base(s.files[d.Linked].Path)
		switch {
		case strings.HasPrefix(name, vxlans.OwnPrefix+"-"): // a network of overlayd that the options do not list
			n.Role, n.Name = facts.Network, name
		case leadsToSwitch(d, n), s.leadsToRouter(d, n):
			delete(s.visited, d.Linked)
		}
	}
}

// leadsToSwitch reports whether a veth of the host is a bridge port only at its far end.
func leadsToSwitch(veth Device, far *visitedNamespace) bool {
	return veth.Master == 0 && slices.ContainsFunc(far.devices, func(d Device) bool {
		return d.Index == veth.Peer.Index && d.Master != 0
	})
}

// leadsToRouter reports whether a veth of the host has a subnet, and leads to a namespace with veths to unknown namespaces.
// Such a veth is an uplink that has lost its routes, and the unknown namespaces are other hosts.
func (s *scanner) leadsToRouter(veth Device, far *visitedNamespace) bool {
	if veth.Master != 0 {
		return false
	}
	subnet := s.host.Link(veth.Index).Address()
	if !subnet.IsValid() || subnet.IsSingleIP() {
		return false
	}
	return slices.ContainsFunc(far.devices, func(d Device) bool {
		return d.Kind == "veth" && d.Linked != s.hostID && d.Linked != Here && s.visited[d.Linked] == nil
	})
}

// followBridgePorts visits the containers that are attached to the networks.
func (s *scanner) followBridgePorts() {
	for _, network := range s.visited {
		if network.Role == facts.Container { // so are all that this loop adds
			continue
		}
		for _, d := range network.devices {
			if d.Kind != "veth" || d.Linked == s.hostID {
				continue
			}
			container := s.visit(d.Linked, facts.Container, "")
			if container != nil && network.Role == facts.Network {
				container.Managed = true
			}
		}
	}
}

// peerInode returns the inode of the namespace at the far end of a veth, or 0 if it was not visited. own is the inode at the near end.
func (s *scanner) peerInode(veth Device, own uint64) uint64 {
	switch {
	case veth.Linked == Here:
		return own
	case veth.Linked == s.hostID:
		return s.host.Inode
	case s.visited[veth.Linked] != nil:
		return s.files[veth.Linked].Inode
	}
	return 0
}

// read completes the facts about a visited namespace. It returns nil for a container that has stopped, or whose file is not visible.
func (s *scanner) read(id int) *facts.Namespace {
	n, file := s.visited[id].Namespace, s.files[id]
	n.Inode, n.Path = file.Inode, file.Path
	for _, d := range s.visited[id].devices {
		if d.Kind == "veth" {
			d.Peer.Namespace = s.peerInode(d, n.Inode)
		}
		n.Links = append(n.Links, d.Link)
	}
	if n.Role == facts.Network {
		return n
	}
	if n.Role == facts.Container {
		n.Name = containerName(file, hostnameOf(file.PID))
	}
	err := Enter(n, func() error { return readTables(n) })
	if err != nil && n.Role == facts.Container {
		return nil
	}
	return n
}

// Uplinks returns the devices that lead to other hosts.
func Uplinks(host *facts.Namespace) map[int]bool {
	out := map[int]bool{}
	for _, r := range host.Routes {
		if r.Dst.Bits() == 0 || route.IsDefault(r.Dst) && r.Gateway.IsValid() {
			out[r.Link] = true
		}
	}
	for _, l := range host.Links {
		if v := l.VXLAN; v != nil {
			out[v.Lower] = true
			if host.Owner(v.Local) != nil {
				out[host.Owner(v.Local).Index] = true
			}
		}
	}
	delete(out, 0)
	return out
}

// Files lists the machine's other namespaces. It prefers mounts, which outlast processes.
func Files(own uint64) (out []nsfile.File) {
	index := map[uint64]int{}
	for _, f := range slices.AppendSeq(slices.Collect(nsfile.Mounted()), nsfile.OfProcesses()) {
		if i, known := index[f.Inode]; known {
			out[i].PID = cmp.Or(out[i].PID, f.PID)
		} else if f.Inode != own {
			index[f.Inode], out = len(out), append(out, f)
		}
	}
	return out
}
