package collect

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/nsfile"
	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/internal/vxlans"
	"github.com/overlayd/overlayd/vtep/link"
)

// netnsDir has the named namespaces.
const netnsDir = "/run/netns"

// Namespaces returns the host's namespace, and those of its containers and of the bridges between them. It reads their
// firewalls too. Without root, inner is empty.
func Namespaces(ctx context.Context, o Options) (host *facts.Namespace, inner []*facts.Namespace, err error) {
	host, inner, err = Scan(o)
	if err == nil {
		NameContainers(ctx, o, inner)
		readFirewalls(append([]*facts.Namespace{host}, inner...))
	}
	return host, inner, err
}

// Enter calls f on a thread in a namespace.
func Enter(n *facts.Namespace, f func() error) error {
	if n.Role == facts.Host {
		return f()
	}
	ns, err := link.OpenNamespace(n.Path)
	if err != nil {
		return err
	}
	defer ns.Close()
	if id, err := ns.Identity(); err != nil || id.Inode != n.Inode { // a process ID may have been reused
		return fmt.Errorf("the network namespace of %s is gone", n.Title())
	}
	return ns.Do(f)
}

func readFirewalls(all []*facts.Namespace) {
	for _, n := range all {
		if n.Role != facts.Network {
			_ = Enter(n, func() (err error) { n.Firewall, err = firewall.Read(nil); return err }) // the container has stopped
		}
	}
}

// scanHost reads the host's own namespace.
func scanHost() (*facts.Namespace, []device, error) {
	all, err := devices(here)
	if err != nil {
		return nil, nil, fmt.Errorf("list the network devices: %w", err)
	}
	host := &facts.Namespace{Role: facts.Host, Inode: nsfile.Inode("/proc/self/ns/net")}
	for _, d := range all {
		host.Links = append(host.Links, d.Link)
	}
	if err := readTables(host); err != nil {
		return nil, nil, fmt.Errorf("list the addresses, routes and neighbours: %w", err)
	}
	return host, all, nil
}

// found is a namespace that has an ID in the host's.
type found struct {
	*facts.Namespace
	devices []device
}

// Scan is Namespaces without the firewalls, and without the names that Docker has. Other hosts may be namespaces of the same kernel,
// so Scan follows veth pairs from the host, but not its uplinks.
func Scan(o Options) (host *facts.Namespace, inner []*facts.Namespace, err error) {
	host, own, err := scanHost()
	if err != nil {
		return nil, nil, err
	}
	all := map[int]*found{}
	visit := func(id int, role facts.Role, name string) *found {
		if all[id] != nil || id == here {
			return all[id]
		}
		list, err := devices(id)
		if err != nil { // it is gone, or closed to the caller
			return nil
		}
		f := &found{&facts.Namespace{Role: role, Name: name}, list}
		all[id] = f
		return f
	}
	bridges := map[int]bool{}
	for sandbox, network := range o.Networks {
		if id := nsfile.AssignID(filepath.Join(netnsDir, sandbox)); visit(id, facts.Network, network) != nil {
			bridges[id] = true
		}
	}
	tunnels, _ := vxlans.List()
	for _, t := range tunnels {
		if !t.Elsewhere || t.Own {
			continue
		}
		if f := visit(t.Namespace, facts.Overlay, fmt.Sprint("with VNI ", t.VNI)); f != nil {
			bridges[t.Namespace] = true
			for _, d := range f.devices {
				if d.Index == t.Index && d.VXLAN != nil {
					d.VXLAN.Swarm = t.Owner == vxlans.Swarm
					d.VXLAN.Encrypted = d.VXLAN.Swarm && dockerEncrypts(d.MTU)
				}
			}
		}
	}
	files := namespaceFiles(host.Inode)
	// The host has no ID of its own until the kernel needs one, which is when it first lists a container's veth for us.
	ids, self := map[int]nsfile.File{}, nsfile.AssignID("/proc/self/ns/net")
	identify := func() {
		files = slices.DeleteFunc(files, func(f nsfile.File) bool {
			id := nsfile.ID(f.Path)
			ids[id] = f
			return id != here
		})
	}
	identify()
	uplinks := uplinksOf(host)
	for _, d := range own {
		if d.Kind != "veth" || uplinks[d.Index] || uplinks[d.Master] || all[d.linked] != nil || d.linked == self {
			continue
		}
		f := visit(d.linked, facts.Container, "")
		switch name := filepath.Base(ids[d.linked].Path); {
		case f == nil:
		case strings.HasPrefix(name, vxlans.OwnPrefix+"-"):
			f.Role, f.Name, bridges[d.linked] = facts.Network, name, true
		case d.Master == 0 && slices.ContainsFunc(f.devices, func(p device) bool { return p.Index == d.Peer.Index && p.Master != 0 }):
			delete(all, d.linked) // a switch
		case d.Master == 0 && host.Link(d.Index).Address().IsValid() && !host.Link(d.Index).Address().IsSingleIP() &&
			slices.ContainsFunc(f.devices, func(p device) bool {
				return p.Kind == "veth" && p.linked != self && p.linked != here && all[p.linked] == nil
			}):
			delete(all, d.linked) // a router of other hosts too, behind an uplink that has lost its routes
		}
	}
	for id := range bridges {
		for _, d := range all[id].devices {
			if d.Kind != "veth" || d.linked == self {
				continue
			}
			if f := visit(d.linked, facts.Container, ""); f != nil && all[id].Role == facts.Network {
				f.Managed = true
			}
		}
	}
	identify()
	inodeOf := func(d device, own uint64) uint64 {
		switch {
		case d.linked == here:
			return own
		case d.linked == self:
			return host.Inode
		case all[d.linked] != nil:
			return ids[d.linked].Inode
		}
		return 0
	}
	for i, d := range own {
		if d.Kind == "veth" {
			host.Links[i].Peer.Namespace = inodeOf(d, host.Inode)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(all)) {
		f, file := all[id], ids[id]
		f.Inode, f.Path = file.Inode, file.Path
		for _, d := range f.devices {
			if d.Kind == "veth" {
				d.Peer.Namespace = inodeOf(d, f.Inode)
			}
			f.Links = append(f.Links, d.Link)
		}
		if f.Role == facts.Container {
			f.Name = containerName(file)
		}
		if f.Role != facts.Network && Enter(f.Namespace, func() error { return readTables(f.Namespace) }) != nil && f.Role == facts.Container {
			continue // it has stopped, or its file is not visible
		}
		inner = append(inner, f.Namespace)
	}
	nameByMAC(o.Endpoints, inner)
	return host, inner, nil
}

// uplinksOf returns the devices that lead to other hosts.
func uplinksOf(host *facts.Namespace) map[int]bool {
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

// namespaceFiles lists the machine's other namespaces. It prefers mounts, which outlast processes.
func namespaceFiles(own uint64) (out []nsfile.File) {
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
