package scan

import (
	"fmt"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
)

// Unattached returns the containers that a snapshot lacks, because no veth leads to them. The machine's other namespaces may be other
// hosts or sandboxes of programs, so a namespace counts only if an engine lists it, or if it has a macvlan or ipvlan device on one of the
// host's.
func Unattached(s *facts.Snapshot) (found []*facts.Namespace) {
	known := s.ByInode()
	for _, c := range s.Containers {
		if c.Namespace != 0 && known[c.Namespace] == nil {
			known[c.Namespace] = Read(FileOf(c), c.Name)
			found = append(found, known[c.Namespace])
		}
	}
	host := []nsfile.File{{Path: "/proc/self/ns/net"}}
	for _, f := range Files(s.Host.Inode) {
		if known[f.Inode] == nil && isAttached(f, host, "macvlan", "ipvlan") {
			found = append(found, Read(f, ""))
		}
	}
	return slices.DeleteFunc(found, func(n *facts.Namespace) bool { return n == nil })
}

// FileOf returns the network namespace of a running container.
func FileOf(c *facts.ContainerState) nsfile.File {
	return nsfile.File{Path: fmt.Sprintf("/proc/%d/ns/net", c.PID), Inode: c.Namespace, PID: c.PID}
}

// isAttached reports whether a namespace has a device of some kinds whose peer or parent is in one of some other namespaces.
func isAttached(f nsfile.File, others []nsfile.File, kinds ...string) (attached bool) {
	_ = Enter(&facts.Namespace{Inode: f.Inode, Path: f.Path}, func() error { // the namespace may be gone
		all, err := Devices(Here)
		attached = slices.ContainsFunc(all, func(d Device) bool {
			return slices.Contains(kinds, d.Kind) && d.Linked != Here && slices.Contains(nsfile.IDs(others), d.Linked)
		})
		return err
	})
	return attached
}

// Read reads any namespace as a container. It returns nil if that is gone. name may be "".
func Read(f nsfile.File, name string) *facts.Namespace {
	n := &facts.Namespace{Inode: f.Inode, Path: f.Path, Role: facts.Container, Name: name}
	err := Enter(n, func() error {
		_, err := readHere(n)
		return err
	})
	if err != nil {
		return nil
	}
	if name == "" {
		n.Name = containerName(f, hostnameOf(f.PID))
	}
	return n
}
