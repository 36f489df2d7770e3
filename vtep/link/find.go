//go:build linux

package link

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/nldump"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// Identity distinguishes a network namespace from all others since the host started. It is zero for none.
type Identity struct {
	Cookie uint64 `json:"cookie"` // as Namespace.ID
	Inode  uint64 `json:"inode"`  // finds the namespace quickly; a later namespace may have the same one
}

// Identity returns the identity of this namespace.
func (n *Namespace) Identity() (Identity, error) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	var st unix.Stat_t
	if err := unix.Fstat(n.fd, &st); err != nil {
		return Identity{}, fmt.Errorf("stat network namespace %s: %w", n.path, err)
	}
	return Identity{Cookie: n.id, Inode: st.Ino}, nil
}

// FindNamespace returns a name or a path of a network namespace, or "" if it has neither a name nor a process. It
// searches all of /proc.
func FindNamespace(id Identity) string {
	found := ""
	eachNamespace(func(path string, inode uint64) bool {
		if inode != id.Inode {
			return true
		}
		if n, err := OpenNamespace(path); err == nil {
			if n.ID() == id.Cookie {
				found = path
			}
			n.Close()
		}
		return found == ""
	})
	return found
}

// eachNamespace calls f with a name or a path of each network namespace that has a name or a process, and the number of its
// inode, until f returns false.
func eachNamespace(f func(nameOrPath string, inode uint64) bool) {
	seen := map[uint64]bool{}
	visit := func(path string, inode uint64) bool {
		if seen[inode] {
			return true
		}
		seen[inode] = true
		return f(path, inode)
	}
	named, _ := os.ReadDir(netname.Dir) // there may be none
	for _, e := range named {
		var st unix.Stat_t
		if unix.Stat(filepath.Join(netname.Dir, e.Name()), &st) == nil && !visit(e.Name(), st.Ino) {
			return
		}
	}
	procs, _ := os.ReadDir("/proc")
	for _, p := range procs {
		if _, err := strconv.Atoi(p.Name()); err != nil {
			continue
		}
		path := filepath.Join("/proc", p.Name(), "ns/net")
		to, err := os.Readlink(path)
		if err != nil {
			continue // the process has exited
		}
		inode, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(to, "net:["), "]"), 10, 64)
		if err == nil && !visit(path, inode) {
			return
		}
	}
}

// Survivor is a container interface left by an earlier daemon.
type Survivor struct {
	VNI       addr.VNI
	ID        string // as in Veth
	NetNS     string // a name or a path of the container's network namespace
	Interface string // its name there; "" if it cannot be read
}

// Survivors returns the container interfaces in the sandboxes of host. It skips containers whose namespace has neither
// a name nor a process. It also skips the known IDs, because locating a container scans all namespaces.
func Survivors(host uint64, known map[string]bool) ([]Survivor, error) {
	vnis, err := Sandboxes(host)
	errs := []error{err}
	var out []Survivor
	for _, vni := range vnis {
		s, err := findSandbox(vni, host)
		if err != nil {
			errs = append(errs, err)
		}
		if s == nil {
			continue
		}
		found, err := s.survivors(vni, known)
		errs = append(errs, err, s.Close())
		out = append(out, found...)
	}
	return out, errors.Join(errs...)
}

func (s *Sandbox) survivors(vni addr.VNI, known map[string]bool) (out []Survivor, err error) {
	peers := map[string]int{} // the index of the container's end, by ID
	in := map[int][]string{}  // by the nsid of the container's namespace in the sandbox
	err = s.Do(func() error {
		links, err := nldump.Retry(netlink.LinkList)
		if err != nil {
			return fmt.Errorf("list the devices of bridge namespace %s: %w", s.name, err)
		}
		for _, l := range links {
			if id, ok := strings.CutPrefix(l.Attrs().Alias, endpointMark); ok && !known[id] && l.Attrs().Name == HostEnd(id) && l.Attrs().NetNsID >= 0 {
				in[l.Attrs().NetNsID] = append(in[l.Attrs().NetNsID], id)
				peers[id] = l.Attrs().ParentIndex
			}
		}
		return nil
	})
	if err != nil || len(in) == 0 {
		return nil, err
	}
	err = s.Do(func() error {
		paths := NamespacesByID(slices.Collect(maps.Keys(in))...)
		for _, number := range slices.Sorted(maps.Keys(paths)) {
			for _, id := range in[number] {
				out = append(out, Survivor{VNI: vni, ID: id, NetNS: paths[number]})
			}
		}
		return nil
	})
	for i, s := range out {
		out[i].Interface = nameIn(s.NetNS, peers[s.ID])
	}
	return out, err
}

// nameIn returns the name of a device in a namespace, or "" if either is gone.
func nameIn(netns string, index int) string {
	ns, err := OpenNamespace(netns)
	if err != nil {
		return ""
	}
	defer ns.Close()
	var l netlink.Link
	if ns.Do(func() (err error) { l, err = netlink.LinkByIndex(index); return err }) != nil {
		return ""
	}
	return l.Attrs().Name
}

// NamespacesByID resolves nsids of the calling thread's namespace, which `ip link` shows as link-netnsid, to names or
// paths. It omits namespaces that have neither a name nor a process.
func NamespacesByID(ids ...int) map[int]string {
	out := map[int]string{}
	if len(ids) == 0 {
		return out
	}
	eachNamespace(func(nameOrPath string, _ uint64) bool {
		path := nameOrPath
		if !filepath.IsAbs(path) {
			path = filepath.Join(netname.Dir, path)
		}
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			return true // the namespace is gone
		}
		defer unix.Close(fd)
		if id, err := netlink.GetNetNsIdByFd(fd); err == nil && slices.Contains(ids, id) {
			out[id] = nameOrPath
		}
		return len(out) < len(ids)
	})
	return out
}
