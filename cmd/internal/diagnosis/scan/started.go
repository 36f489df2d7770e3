package scan

import (
	"os"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
)

// settleTime is how long a new namespace may take to get its first address and its first process.
const settleTime = 3 * time.Second

// Starts finds the containers that start on a host. Runtimes mount a container's network namespace before they run its program, so a
// caller that polls can be there for the first packet.
type Starts struct {
	mounted  map[nsfile.File]bool
	known    map[uint64]*facts.Namespace // by inode
	bridging []nsfile.File               // the host's namespace, and those of its networks
	settling []*starting
	found    []*starting // the containers that Name names
}

// starting is a namespace that has just been mounted.
type starting struct {
	file      nsfile.File
	since     time.Time
	container *facts.Namespace // nil = it is not attached to this host yet
	hostname  string           // "" = it has shown no process yet
}

// FollowStarts notes which namespaces exist. Call it before a scan, so that no container starts unseen between the two.
func FollowStarts() *Starts {
	s := &Starts{mounted: map[nsfile.File]bool{}, known: map[uint64]*facts.Namespace{}}
	s.bridging = []nsfile.File{{Path: "/proc/self/ns/net"}}
	for file := range nsfile.Mounted() {
		s.mounted[file] = true
	}
	return s
}

// Know adds the result of that scan. If an engine runs containers here and does not list one, the scan may have met that one before its
// first process. It then gets its name like a new one.
func (s *Starts) Know(all []*facts.Namespace, listed facts.Containers) {
	for _, n := range all {
		s.known[n.Inode] = n
		file := nsfile.File{Path: n.Path, Inode: n.Inode}
		unlisted := len(listed) > 0 && listed.Named(n.Name) == nil
		namedOtherwise := n.Managed || hasChosenName(file)
		if n.Role == facts.Container && unlisted && !namedOtherwise {
			x := &starting{file: file, since: time.Now(), container: n}
			s.settling, s.found = append(s.settling, x), append(s.found, x)
		}
		if n.Role == facts.Network || n.Role == facts.Overlay {
			s.bridging = append(s.bridging, nsfile.File{Path: n.Path})
		}
	}
}

// isKnown allows for the kernel, which gives the inode of a namespace that has ended to the next one.
func (s *Starts) isKnown(file nsfile.File) bool {
	n := s.known[file.Inode]
	return n != nil && Exists(n)
}

// Poll returns the containers that have got their first address since the last call. Later calls read their host names.
func (s *Starts) Poll(now time.Time) (started []*facts.Namespace) {
	mounted := map[nsfile.File]bool{}
	for file := range nsfile.Mounted() {
		mounted[file] = true
		if !s.mounted[file] {
			s.settling = append(s.settling, &starting{file: file, since: now})
		}
	}
	s.mounted = mounted
	s.settling = slices.DeleteFunc(s.settling, func(x *starting) bool {
		isSecondMount := x.container == nil && s.isKnown(x.file)
		return x.hostname != "" || isSecondMount || !mounted[x.file] || now.Sub(x.since) > settleTime
	})
	for _, x := range s.settling {
		if x.container != nil || s.isKnown(x.file) || !isAttached(x.file, s.bridging, "veth", "macvlan", "ipvlan") {
			continue
		}
		n := Read(x.file, "")
		if n == nil || !isReady(n) {
			continue
		}
		n.Changing, s.known[n.Inode] = true, n
		x.container = n
		started, s.found = append(started, n), append(s.found, x)
	}
	if len(started) == 0 { // the caller is in a hurry to watch those
		s.readHostnames()
	}
	return started
}

// isReady reports whether a namespace is a container with an address. One with a bridge is a new network.
func isReady(n *facts.Namespace) bool {
	return len(n.Addresses()) > 0 && !slices.ContainsFunc(n.Links, func(l facts.Link) bool { return l.Kind == "bridge" })
}

// readHostnames looks for the first process of each container. The runtime's helpers enter the namespace too, with the host's own name.
func (s *Starts) readHostnames() {
	unnamed := map[uint64]*starting{}
	for _, x := range s.settling {
		if x.container != nil {
			unnamed[x.file.Inode] = x
		}
	}
	if len(unnamed) == 0 {
		return
	}
	own, _ := os.Hostname()
	for process := range nsfile.OfProcesses() {
		x := unnamed[process.Inode]
		if x == nil {
			continue
		}
		if name := hostnameOf(process.PID); name != "" && name != own {
			x.file.PID, x.hostname = process.PID, name
		}
	}
}

// Name names the containers that have been found, except the one with the inode keep. Nothing else may use them meanwhile.
func (s *Starts) Name(listed facts.Containers, keep uint64) {
	var all []*facts.Namespace
	for _, x := range s.found {
		if x.file.Inode == keep {
			continue
		}
		if x.hostname != "" {
			x.container.Name = containerName(x.file, x.hostname)
		}
		all = append(all, x.container)
	}
	nameStarted(listed, all)
}
