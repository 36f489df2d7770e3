//go:build linux

package link

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// ErrNoNamespace means that there is no network namespace of that name or at that path.
var ErrNoNamespace = errors.New("no such network namespace")

// Namespace is an open network namespace, which exists at least until Close.
type Namespace struct {
	id   uint64
	path string

	mu sync.RWMutex // held for reading while fd is used
	fd int          // -1 once closed
}

// OpenNamespace opens a network namespace by its name, as `ip netns` shows it, or by a path such as
// /proc/4711/ns/net. The error wraps ErrNoNamespace if there is none.
func OpenNamespace(nameOrPath string) (*Namespace, error) {
	var n *Namespace
	var err error
	switch {
	case nameOrPath == "" || strings.ContainsRune(nameOrPath, 0):
		return nil, fmt.Errorf("open network namespace %q: %w: give a name or a path", nameOrPath, ErrNoNamespace)
	case nameOrPath == ".", nameOrPath == "..":
		return nil, fmt.Errorf("open network namespace %q: %w: that is a folder", nameOrPath, ErrNoNamespace)
	case !strings.ContainsRune(nameOrPath, '/'):
		n, err = openNamed(nameOrPath)
	case !filepath.IsAbs(nameOrPath):
		return nil, fmt.Errorf("open network namespace %q: %w: a path must be absolute", nameOrPath, ErrNoNamespace)
	default:
		n, err = openNamespace(nsfile.Resolve(nameOrPath))
	}
	if err != nil {
		return nil, fmt.Errorf("open network namespace %q: %w: see `ip netns`, or give a path such as /proc/PID/ns/net", nameOrPath, err)
	}
	return n, nil
}

// openNamed opens a named network namespace. If its mount has not propagated here, openNamed tries the mount namespace
// in which names persist.
func openNamed(name string) (*Namespace, error) {
	path := filepath.Join(netname.Dir, name)
	n, err := openNamespace(path)
	if errors.Is(err, ErrNoNamespace) && unix.Access(path, unix.F_OK) == nil { // the file is visible, but not its mount
		if root, ok := netname.Elsewhere(); ok {
			if n, err := openNamespace(root + path); err == nil {
				return n, nil
			}
		}
	}
	return n, err
}

// openNamespace opens the network namespace at path. It checks the type first, because opening a FIFO or a device may
// have effects.
func openNamespace(path string) (*Namespace, error) {
	var fs unix.Statfs_t
	switch err := unix.Statfs(path, &fs); err {
	case nil:
	case unix.ENOENT, unix.ENOTDIR, unix.ESRCH:
		return nil, fmt.Errorf("%w: nothing is at %s", ErrNoNamespace, path)
	default:
		return nil, fmt.Errorf("stat %s: %w", path, err)
	}
	if fs.Type != unix.NSFS_MAGIC {
		return nil, fmt.Errorf("%w: %s is not a namespace", ErrNoNamespace, path)
	}
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	if kind, err := unix.IoctlRetInt(fd, unix.NS_GET_NSTYPE); err != nil || kind != unix.CLONE_NEWNET {
		return nil, errors.Join(fmt.Errorf("%w: %s is a namespace of another kind", ErrNoNamespace, path), unix.Close(fd))
	}
	n := &Namespace{fd: fd, path: path}
	if err := n.Do(func() (err error) { n.id, err = NamespaceID(); return err }); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// newNamespace creates a network namespace without a name.
func newNamespace() (n *Namespace, err error) {
	err = osthread.Reusable(func() (err error) {
		if err := osthread.NewNetwork(); err != nil {
			return fmt.Errorf("make a network namespace: %w%s", err, privilegeHint(err))
		}
		n, err = openNamespace(osthread.NetworkPath)
		return err
	})
	return n, err
}

// ID returns a number that no other namespace has until the host restarts.
func (n *Namespace) ID() uint64 { return n.id }

// NamespaceID returns the ID of the namespace that the calling thread is in.
func NamespaceID() (uint64, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("identify the network namespace: create a socket: %w", err)
	}
	defer unix.Close(fd)
	id, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if err == nil {
		return id, nil
	}
	// Before Linux 5.14, fall back to the inode number, which a later namespace may reuse.
	var st unix.Stat_t
	if err := unix.Stat(osthread.NetworkPath, &st); err != nil {
		return 0, fmt.Errorf("identify the network namespace: %w", err)
	}
	return st.Ino, nil
}

// Do calls f on a thread in the namespace and returns its error. Goroutines that f starts must end before f does.
func (n *Namespace) Do(f func() error) error {
	return n.withFD(func(fd int) error {
		return osthread.Reusable(func() error {
			if err := osthread.EnterNetwork(fd); err != nil {
				return fmt.Errorf("enter network namespace %s: %w%s", n.path, err, privilegeHint(err))
			}
			return f()
		})
	})
}

// withFD calls f with the descriptor of the namespace, which stays open meanwhile.
func (n *Namespace) withFD(f func(fd int) error) error {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.fd < 0 {
		return fmt.Errorf("enter network namespace %s: %w", n.path, os.ErrClosed)
	}
	return f(n.fd)
}

// addVeth creates a veth pair with one end in the namespace of the calling thread and the other, called peer, in n. Both
// ends get the MTU and the queues of attrs.
func (n *Namespace) addVeth(attrs netlink.LinkAttrs, peer string) error {
	return n.withFD(func(fd int) error {
		pair := netlink.NewVeth(attrs)
		pair.PeerName, pair.PeerNamespace = peer, netlink.NsFd(fd)
		return netlink.LinkAdd(pair)
	})
}

// Close releases the namespace. Further calls do nothing.
func (n *Namespace) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.fd < 0 {
		return nil
	}
	fd := n.fd
	n.fd = -1
	return unix.Close(fd)
}

// privilegeHint returns advice to append to a permission error, or "".
func privilegeHint(err error) string {
	if errors.Is(err, unix.EPERM) {
		return ": run as root, or with CAP_SYS_ADMIN and CAP_NET_ADMIN"
	}
	return ""
}
