package nsfile

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
)

// Docker mounts the namespaces of its containers and networks on files. An engine with a mount namespace of its own, such as the
// snap, is the only process that sees those mounts. They can be opened below /proc/PID/root.

// lastEngine is the process ID that engineProcess has found last. It saves a search of /proc.
var lastEngine atomic.Int64

// isEngine requires the network namespace of this process, because an engine in a container has another host.
func isEngine(pid int) bool {
	folder := "/proc/" + strconv.Itoa(pid)
	name := procfile.Read(folder + "/comm") // empty if the process has exited
	return name == "dockerd\n" && belongsToRoot(folder) && Inode(folder+"/ns/net") == Inode("/proc/self/ns/net")
}

// belongsToRoot matters because any user can give a process that name, and mounts of its own.
func belongsToRoot(process string) bool {
	var stat unix.Stat_t
	err := unix.Stat(process, &stat)
	return err == nil && stat.Uid == 0
}

// engineProcess returns the ID of this host's dockerd, or 0.
func engineProcess() int {
	last := int(lastEngine.Load())
	if last > 0 && isEngine(last) {
		return last
	}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err == nil && isEngine(pid) {
			lastEngine.Store(int64(pid))
			return pid
		}
	}
	return 0
}

// engineFolder returns the folder of dockerd in /proc if it has other mounts than this process, and otherwise "".
func engineFolder() string {
	pid := engineProcess()
	folder := "/proc/" + strconv.Itoa(pid)
	if pid == 0 || Inode(folder+"/ns/mnt") == Inode("/proc/self/ns/mnt") {
		return ""
	}
	return folder
}

// isOfEngine reports whether a path has the form of Docker's, such as /var/run/docker/netns/ID.
func isOfEngine(path string) bool {
	folder := filepath.Dir(path)
	return filepath.Base(folder) == "netns" && filepath.Base(filepath.Dir(folder)) != "run" && !strings.HasPrefix(path, "/proc/")
}

// Resolve returns the path by which this process opens a namespace that Docker has named. Any other path stays as it is.
func Resolve(path string) string {
	if !isOfEngine(path) || isNamespace(path) {
		return path
	}
	folder := engineFolder()
	if folder == "" {
		return path
	}
	// The kernel would follow the link /var/run back to the root of this process.
	inside := path
	if rest, found := strings.CutPrefix(path, "/var/run/"); found {
		inside = "/run/" + rest
	}
	if !isNamespace(folder + "/root" + inside) {
		return path
	}
	return folder + "/root" + inside
}

func isNamespace(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Type == unix.NSFS_MAGIC
}
