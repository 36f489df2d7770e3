//go:build linux

package netname

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
)

// Dir is the directory of named network namespaces.
const Dir = "/run/netns"

// Lock takes an inter-process lock on Dir, for looking up and creating names.
func Lock() (unlock func(), err error) {
	if err := os.MkdirAll(Dir, 0o755); err != nil {
		return nil, fmt.Errorf("create the directory of named network namespaces: %w", err)
	}
	fd, err := unix.Open(Dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", Dir, err)
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(fd, unix.LOCK_EX)
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("lock %s: %w", Dir, err)
	}
	return func() { unix.Close(fd) }, nil
}

// Make creates a network namespace under an unused name, without entering it. Its loopback device, and any devices that
// drivers add, are down.
func Make(name string) error {
	err := osthread.Disposable(func() error {
		fd, err := osthread.OpenNewNetwork()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		unlock, err := Lock()
		if err != nil {
			return err
		}
		defer unlock()
		if _, err := os.Lstat(filepath.Join(Dir, name)); !errors.Is(err, os.ErrNotExist) {
			return errors.Join(unix.EEXIST, err)
		}
		return Set(fd, name)
	})
	if err != nil {
		return fmt.Errorf("make the network namespace %s: %w", name, err)
	}
	return nil
}

// Set mounts the network namespace fd under a name, replacing any previous mount.
func Set(fd int, name string) error {
	target := filepath.Join(Dir, name)
	return whereNamesLast(func() error {
		if err := shareNames(); err != nil {
			return err
		}
		if err := unmount(target); err != nil {
			return err
		}
		f, err := unix.Open(target, unix.O_RDONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("make %s: %w", target, err)
		}
		unix.Close(f)
		if err := unix.Mount(fmt.Sprintf("/proc/thread-self/fd/%d", fd), target, "none", unix.MS_BIND, ""); err != nil {
			return errors.Join(fmt.Errorf("mount it: %w", err), unix.Unlink(target))
		}
		return nil
	})
}

// Clear removes a name if it exists. The kernel frees the namespace when its last user is gone.
func Clear(name string) error {
	return whereNamesLast(func() error { return unmount(filepath.Join(Dir, name)) })
}

func unmount(target string) error {
	err := unix.Unmount(target, unix.MNT_DETACH)
	if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) { // EINVAL: nothing is mounted there
		return fmt.Errorf("unmount %s: %w", target, err)
	}
	if err := unix.Unlink(target); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove %s: %w", target, err)
	}
	return nil
}

// shareNames makes /run/netns a shared mount, as `ip netns` does.
func shareNames() error {
	err := unix.Mount("", Dir, "none", unix.MS_SHARED|unix.MS_REC, "")
	if errors.Is(err, unix.EINVAL) { // not a mount point yet
		err = unix.Mount(Dir, Dir, "none", unix.MS_BIND|unix.MS_REC, "")
		if err == nil {
			err = unix.Mount("", Dir, "none", unix.MS_SHARED|unix.MS_REC, "")
		}
	}
	if err != nil {
		return fmt.Errorf("share %s with all mount namespaces: %w", Dir, err)
	}
	return nil
}

// whereNamesLast calls f in the mount namespace in which names persist.
func whereNamesLast(f func() error) error {
	_, ns, ok := lasting()
	if !ok {
		return f()
	}
	fd, err := unix.Open(ns, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return f() // the process has ended
	}
	defer unix.Close(fd)
	moved := false
	err = osthread.Disposable(func() error {
		// setns requires a thread that does not share its root and working directory.
		if unix.Unshare(unix.CLONE_FS) != nil || unix.Setns(fd, unix.CLONE_NEWNS) != nil {
			return nil
		}
		moved = true
		return f()
	})
	if !moved {
		return f()
	}
	return err
}

// Elsewhere returns the root directory of a process that sees the persistent names, if this process might not see them.
func Elsewhere() (root string, ok bool) {
	root, _, ok = lasting()
	return root, ok
}

// lasting finds another mount namespace that outlives this process, and returns paths to its root and to the namespace.
// ok is false if there is none, or if the current one is sufficient.
func lasting() (root, ns string, ok bool) {
	if shared, _ := propagation("self"); shared {
		return "", "", false // mounts propagate from here
	}
	for pid := range processes() {
		proc := "/proc/" + pid
		shared, follows := propagation(pid)
		if !sameFile(proc+"/root"+Dir, Dir) || follows && !shared {
			continue
		}
		if sameFile(proc+"/ns/mnt", "/proc/self/ns/mnt") {
			return "", "", false
		}
		return proc + "/root", proc + "/ns/mnt", true
	}
	return "", "", false
}

// processes yields PID 1, then this process's ancestors from the oldest, then all other processes.
func processes() iter.Seq[string] {
	return func(yield func(pid string) bool) {
		if !yield("1") {
			return
		}
		var line []string
		for pid := parent("self"); pid != "" && pid != "0" && pid != "1"; pid = parent(pid) {
			line = append(line, pid)
		}
		for _, pid := range slices.Backward(line) {
			if !yield(pid) {
				return
			}
		}
		all, err := os.ReadDir("/proc")
		if err != nil {
			return
		}
		for _, e := range all {
			if _, err := strconv.Atoi(e.Name()); err == nil && !slices.Contains(line, e.Name()) && !yield(e.Name()) {
				return
			}
		}
	}
}

// parent returns the parent PID of a process, or "".
func parent(pid string) string {
	b, err := os.ReadFile("/proc/" + pid + "/status")
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(b)) {
		if n, ok := strings.CutPrefix(line, "PPid:"); ok {
			return strings.TrimSpace(n)
		}
	}
	return ""
}

// propagation reports whether the mount that contains /run/netns in a process is shared, and whether it is a slave
// (proc_pid_mountinfo(5)).
func propagation(pid string) (shared, follows bool) {
	const pointField, optionalField = 4, 6
	b, err := os.ReadFile("/proc/" + pid + "/mountinfo")
	if err != nil {
		return false, false
	}
	longest := 0
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, " - nsfs ") { // a namespace, of which there may be thousands
			continue
		}
		f := strings.Fields(line)
		if len(f) <= optionalField {
			continue
		}
		point := strings.TrimSuffix(f[pointField], "/") + "/"
		if !strings.HasPrefix(Dir+"/", point) || len(point) < longest {
			continue
		}
		longest, shared, follows = len(point), false, false
		for _, o := range f[optionalField:] {
			if o == "-" {
				break
			}
			shared = shared || strings.HasPrefix(o, "shared:")
			follows = follows || strings.HasPrefix(o, "master:")
		}
	}
	return shared, follows
}

// sameFile reports whether both paths refer to the same file.
func sameFile(a, b string) bool {
	var x, y unix.Stat_t
	return unix.Stat(a, &x) == nil && unix.Stat(b, &y) == nil && x.Dev == y.Dev && x.Ino == y.Ino
}
