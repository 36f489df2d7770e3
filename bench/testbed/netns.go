package testbed

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// Namespace is a network namespace of a lab.
type Namespace struct {
	name   string          // scenario name: a host, a container or "router"
	full   string          // system name: a file in netname.Dir
	inode  uint64          // as shown by /proc/PID/ns/net
	handle netns.NsHandle  // keeps the namespace alive until close
	nl     *netlink.Handle // sockets inside it
}

// createNamespace makes a named network namespace and brings its loopback up.
func createNamespace(name, full string) (*Namespace, error) {
	if err := netname.Make(full); err != nil {
		if errors.Is(err, unix.EPERM) {
			err = ErrNotPermitted
		}
		return nil, err
	}
	n, err := openNamespace(name, full)
	if err != nil {
		return nil, err
	}
	if err := n.up("lo"); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// openNamespace attaches to a namespace that exists.
func openNamespace(name, full string) (*Namespace, error) {
	n := &Namespace{name: name, full: full, handle: netns.None()}
	var err error
	n.inode, err = namespaceInode(full)
	if err != nil {
		return nil, err
	}
	n.handle, err = netns.GetFromName(full)
	if err != nil {
		return nil, fmt.Errorf("open the network namespace %s: %w", full, err)
	}
	n.nl, err = netlink.NewHandleAt(n.handle, unix.NETLINK_ROUTE)
	if err != nil {
		n.close()
		return nil, fmt.Errorf("open a netlink socket in %s: %w", full, err)
	}
	return n, nil
}

// namespaceInode identifies a namespace as /proc/PID/ns/net does.
func namespaceInode(full string) (uint64, error) {
	var st unix.Stat_t
	if err := unix.Stat(filepath.Join(netname.Dir, full), &st); err != nil {
		return 0, fmt.Errorf("look at the network namespace %s: %w", full, err)
	}
	return st.Ino, nil
}

// deleteNamespace removes a namespace's name, if it exists, and the resolv.conf that a daemon has left for it. The kernel
// destroys the namespace when its last user is gone.
func deleteNamespace(full string) error {
	unlock, err := netname.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	return errors.Join(netname.Clear(full), os.RemoveAll(filepath.Join("/etc/netns", full)))
}

func (n *Namespace) close() {
	if n.nl != nil {
		n.nl.Close()
		n.nl = nil
	}
	if n.handle.IsOpen() {
		_ = n.handle.Close() // nothing was written through it
	}
}

// Name returns the name in the scenario: a host, a container or "router".
func (n *Namespace) Name() string { return n.name }

// NetNS returns the name that "ip netns" shows. It is unique to this run of the lab.
func (n *Namespace) NetNS() string { return n.full }

// Do runs f in the namespace and returns its error. Sockets that f opens stay in the namespace. Goroutines that f
// starts run outside it. f must not exit its goroutine, so it must not call testing.T.FailNow.
func (n *Namespace) Do(f func() error) error {
	done := make(chan error, 1)
	go func() {
		err := fmt.Errorf("the function that was run in the namespace %s ended its goroutine", n.name)
		defer func() { done <- err }()
		err = n.enter(f)
	}()
	return <-done
}

// enter does the work of Do on the calling goroutine.
func (n *Namespace) enter(f func() error) error {
	return osthread.Restoring(func() error {
		if err := osthread.EnterNetwork(int(n.handle)); err != nil {
			return fmt.Errorf("enter the network namespace %s: %w", n.full, err)
		}
		return f()
	})
}

// Start starts a command in the namespace. It shares this process's mounts.
func (n *Namespace) Start(cmd *exec.Cmd) error {
	return n.Do(cmd.Start) // the child is forked from the calling thread and has its namespace
}

// sysctl writes kernel settings of the namespace; keys are paths under /proc/sys/net.
func (n *Namespace) sysctl(settings [][2]string) error {
	return n.Do(func() error {
		for _, s := range settings {
			err := sysctl.Write("net/"+s[0], s[1])
			if errors.Is(err, os.ErrNotExist) && strings.HasPrefix(s[0], "ipv6/") {
				return fmt.Errorf("set %s in %s: this kernel has no IPv6", s[0], n.full)
			}
			if err != nil {
				return fmt.Errorf("set %s in %s: %w", s[0], n.full, err)
			}
		}
		return nil
	})
}
