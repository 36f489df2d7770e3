package nsfile

import (
	"iter"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// File is a way to open a network namespace. A namespace may have many.
type File struct {
	Path  string
	Inode uint64 // identifies the namespace while it exists
	PID   int    // of a process in the namespace; 0 = none is known
}

// Named lists the namespaces in a directory such as /run/netns.
func Named(dir string) iter.Seq[File] {
	return func(yield func(File) bool) {
		entries, _ := os.ReadDir(dir) // it may not exist
		for _, e := range entries {
			if !yieldMount(filepath.Join(dir, e.Name()), yield) {
				return
			}
		}
	}
}

// Mounted lists the namespaces that are mounted anywhere, which includes those of container runtimes. It may list one twice.
func Mounted() iter.Seq[File] {
	return func(yield func(File) bool) {
		if !yieldMounts("/proc/self", "", yield) {
			return
		}
		if engine := engineFolder(); engine != "" {
			yieldMounts(engine, engine+"/root", yield)
		}
	}
}

// yieldMounts lists the namespaces that a process sees. process is its folder in /proc, and root leads to its files.
func yieldMounts(process, root string, yield func(File) bool) (more bool) {
	for line := range strings.Lines(procfile.Read(process + "/mountinfo")) {
		if path, ok := mountPoint(line); ok && !yieldMount(root+path, yield) {
			return false
		}
	}
	return true
}

func yieldMount(path string, yield func(File) bool) (more bool) {
	inode := Inode(path)
	return inode == 0 || yield(File{Path: path, Inode: inode})
}

// mountPoint returns the path in a line of mountinfo, if a network namespace is mounted there.
func mountPoint(line string) (path string, ok bool) {
	f := strings.Fields(line)
	if len(f) < 5 || !strings.HasPrefix(f[3], "net:[") {
		return "", false
	}
	path, err := strconv.Unquote(`"` + strings.ReplaceAll(f[4], `"`, `\"`) + `"`) // the kernel writes a space as \040
	return path, err == nil
}

// OfProcesses lists the namespace of each process.
func OfProcesses() iter.Seq[File] {
	return func(yield func(File) bool) {
		entries, _ := os.ReadDir("/proc")
		for _, e := range entries {
			pid, err := strconv.Atoi(e.Name())
			if err != nil {
				continue
			}
			path := "/proc/" + e.Name() + "/ns/net"
			target, _ := os.Readlink(path) // empty if the process has exited
			inode, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(target, "net:["), "]"), 10, 64)
			if err == nil && !yield(File{Path: path, Inode: inode, PID: pid}) {
				return
			}
		}
	}
}

// Inode returns the inode of a namespace of any kind, or 0 if the file is gone.
func Inode(path string) uint64 {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0
	}
	return st.Ino
}

// NoID is the ID of a namespace that has none, or is gone.
const NoID = rtnl.NoNamespace

// ID returns the ID that the calling thread's namespace has for another. `ip link` shows it as link-netnsid.
func ID(path string) int { return IDs([]File{{Path: path}})[0] }

// IDs returns the ID of each file.
func IDs(files []File) []int {
	var c rtnl.Conn
	defer c.Close()
	ids := make([]int, len(files))
	for i, f := range files {
		ids[i] = id(&c, f.Path, false)
	}
	return ids
}

// AssignID is ID, but lets the kernel choose one if necessary, as it does when a veth leads to the namespace.
func AssignID(path string) int {
	var c rtnl.Conn
	defer c.Close()
	return id(&c, path, true)
}

func id(c *rtnl.Conn, path string, assign bool) int {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return NoID
	}
	defer unix.Close(fd)
	if id, _ := c.NamespaceID(fd); id != NoID || !assign {
		return id
	}
	_ = netlink.SetNetNsIdByFd(fd, NoID) // it may have one by now
	assigned, _ := c.NamespaceID(fd)
	return assigned
}
