//go:build linux

package link

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// SandboxBridge is the name of the bridge in every sandbox.
const SandboxBridge = "br0"

// sandboxPrefix is the name prefix of sandboxes. The VNI follows, and then the ID of the host's namespace if another
// host on this machine has the short name.
const sandboxPrefix = "overlayd-"

// Sandbox is the network namespace of one network on one host, with a bridge in it. It is mounted in /run/netns, so
// that it outlives the process and `ip netns` shows it.
type Sandbox struct {
	*Namespace
	name string // "" = it is not mounted
	mark string // the alias of its loopback device
}

// OpenSandbox opens or creates the sandbox of a network. host is the ID of the host's network namespace, because
// several hosts may be namespaces on one machine and share /run/netns. adopted means that the sandbox already existed.
// It then loses the container interfaces that an earlier process has not finished.
//
// A new sandbox has a bridge, which is down. Its name is overlayd-VNI, or overlayd-VNI-HOST if another host uses that
// name.
func OpenSandbox(vni addr.VNI, host uint64) (s *Sandbox, adopted bool, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("open the bridge namespace of VNI %v: %w", vni, err)
		}
	}()
	unlock, err := netname.Lock()
	if err != nil {
		return nil, false, err
	}
	defer unlock()
	s, err = findSandbox(vni, host)
	if err != nil {
		return nil, false, err
	}
	if s != nil {
		if err := s.removeUnfinished(); err != nil {
			return nil, false, errors.Join(err, s.Close())
		}
		return s, true, nil
	}
	name := sandboxPrefix + vni.String()
	if taken(name) {
		name = longName(vni, host)
	}
	s, err = newSandbox(name, vni, host)
	return s, false, err
}

// longName returns the name of a sandbox if the short one is taken.
func longName(vni addr.VNI, host uint64) string {
	return fmt.Sprintf("%s%v-%d", sandboxPrefix, vni, host)
}

// taken reports whether a namespace is mounted under the name. A leftover file does not count.
func taken(name string) bool {
	n, err := openNamed(name)
	if err != nil {
		return false
	}
	n.Close()
	return true
}

// findSandbox opens the sandbox that host has for the VNI. It is nil if there is none.
func findSandbox(vni addr.VNI, host uint64) (*Sandbox, error) {
	for _, name := range []string{longName(vni, host), sandboxPrefix + vni.String()} {
		n, err := openNamed(name)
		if err != nil {
			continue // missing or unusable
		}
		var lo netlink.Link
		err = n.Do(func() (err error) { lo, err = linkByName("lo"); return err })
		if err == nil && lo.Attrs().Alias == mark(vni, host) {
			return &Sandbox{Namespace: n, name: name, mark: mark(vni, host)}, nil
		}
		n.Close()
		if err != nil {
			return nil, fmt.Errorf("inspect %s: %w", name, err)
		}
	}
	return nil, nil
}

// mark returns the alias that identifies a sandbox's owner. It is set on the loopback device, which cannot be deleted.
func mark(vni addr.VNI, host uint64) string { return fmt.Sprintf("overlayd vni %v host %d", vni, host) }

// NewUnnamedSandbox creates a sandbox that is not mounted. It ends with Close or with the process, and no other process finds it.
func NewUnnamedSandbox(vni addr.VNI, host uint64) (*Sandbox, error) {
	n, err := newNamespace()
	if err != nil {
		return nil, err
	}
	err = n.Do(func() error {
		if err := setSandboxSysctls(); err != nil {
			return err
		}
		return errors.Join(setAlias("lo", mark(vni, host)), addBridge())
	})
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return &Sandbox{Namespace: n, mark: mark(vni, host)}, nil
}

// newSandbox creates a network namespace with a mark and a bridge, and gives it a name once it is complete.
func newSandbox(name string, vni addr.VNI, host uint64) (*Sandbox, error) {
	n, err := NewUnnamedSandbox(vni, host)
	if err != nil {
		return nil, err
	}
	defer n.Close()
	if err := netname.Set(n.fd, name); err != nil {
		return nil, fmt.Errorf("name it %s: %w%s", name, err, privilegeHint(err))
	}
	named, err := openNamed(name)
	if err != nil {
		return nil, errors.Join(err, netname.Clear(name))
	}
	return &Sandbox{Namespace: named, name: name, mark: mark(vni, host)}, nil
}

// Name returns the name of the sandbox in /run/netns.
func (s *Sandbox) Name() string { return s.name }

// Named reports whether the sandbox is visible by its name. It is cheap. If names persist in another mount namespace,
// false may be wrong; Rename finds out.
func (s *Sandbox) Named() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var there, here unix.Stat_t
	return unix.Stat(filepath.Join(netname.Dir, s.name), &there) == nil && unix.Fstat(s.fd, &here) == nil &&
		there.Dev == here.Dev && there.Ino == here.Ino
}

// Rename restores the sandbox's name if it was removed, and reports whether it did.
func (s *Sandbox) Rename() (bool, error) {
	if s.name == "" || s.Named() {
		return false, nil
	}
	if n, err := openNamed(s.name); err == nil {
		defer n.Close()
		if n.ID() == s.ID() {
			return false, nil
		}
		return false, fmt.Errorf("another network namespace has the name %s of a bridge namespace: remove that: ip netns delete %s",
			s.name, s.name)
	}
	unlock, err := netname.Lock()
	if err != nil {
		return false, err
	}
	defer unlock()
	if err := s.withFD(func(fd int) error { return netname.Set(fd, s.name) }); err != nil {
		return false, fmt.Errorf("name the bridge namespace %s: %w%s", s.name, err, privilegeHint(err))
	}
	return true, nil
}

// Remove closes the sandbox and deletes its name, bridge and container interfaces. The namespace itself lasts until its
// last process exits.
func (s *Sandbox) Remove() error {
	if s.name == "" {
		return errors.Join(s.removeDevices(), s.Close())
	}
	unlock, err := netname.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := errors.Join(s.removeDevices(), netname.Clear(s.name), s.Close()); err != nil {
		return fmt.Errorf("remove bridge namespace %s: %w", s.name, err)
	}
	return nil
}

// removeDevices deletes the devices explicitly. Namespace cleanup is asynchronous, and waits for the last user.
func (s *Sandbox) removeDevices() error {
	return s.Do(func() error {
		links, err := nldump.Links()
		if err != nil {
			return fmt.Errorf("list devices: %w", err)
		}
		var errs []error
		for _, l := range links {
			if l.Type() == "veth" || l.Attrs().Name == SandboxBridge {
				if err := netlink.LinkDel(l); err != nil && !errors.Is(err, unix.ENODEV) {
					errs = append(errs, fmt.Errorf("device %q: remove it: %w", l.Attrs().Name, err))
				}
			}
		}
		return errors.Join(errs...)
	})
}

// Sandboxes lists the VNIs for which host has a sandbox.
func Sandboxes(host uint64) ([]addr.VNI, error) {
	return SandboxesExcept(host, func(addr.VNI) bool { return false })
}

// SandboxesExcept is Sandboxes, but does not enter the namespaces of VNIs that skip accepts.
func SandboxesExcept(host uint64, skip func(addr.VNI) bool) ([]addr.VNI, error) {
	entries, err := os.ReadDir(netname.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list bridge namespaces: %w", err)
	}
	var out []addr.VNI
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), sandboxPrefix)
		if !ok {
			continue
		}
		number, owner, long := strings.Cut(rest, "-")
		vni, err := addr.ParseVNI(number)
		if err != nil || long && owner != strconv.FormatUint(host, 10) || skip(vni) {
			continue
		}
		s, err := findSandbox(vni, host)
		if err != nil || s == nil {
			continue // of another host, or gone meanwhile
		}
		if s.name == e.Name() {
			out = append(out, vni)
		}
		s.Close()
	}
	return out, nil
}

// RemoveSandbox removes the sandbox that host has for the VNI, if there is one.
func RemoveSandbox(vni addr.VNI, host uint64) error {
	unlock, err := netname.Lock()
	if err != nil {
		return err
	}
	s, err := findSandbox(vni, host)
	unlock()
	if s == nil {
		return err
	}
	return s.Remove()
}
