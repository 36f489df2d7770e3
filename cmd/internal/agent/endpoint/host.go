package endpoint

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"time"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/link"
)

// Host finds the network namespaces of this host.
type Host struct {
	Home uint64 // ID of the host's own network namespace
	Boot string // the ID of the current boot

	Identify  func(nameOrPath string) (link.Identity, error) // the error wraps link.ErrNoNamespace if there is none
	Find      func(link.Identity) (path string)
	Survivors func(home uint64, known map[string]bool) ([]link.Survivor, error)
	// Isolated returns the directions in which network policy filters each bridge port, by its name. It may be nil.
	Isolated func(home uint64) (map[string][2]bool, error)
}

// ThisHost returns the Host of the calling process.
func ThisHost() (*Host, error) {
	home, err := link.NamespaceID()
	if err != nil {
		return nil, err
	}
	boot, err := sysctl.Read("kernel/random/boot_id")
	if err != nil {
		boot = "unknown"
	}
	return &Host{
		Home: home, Boot: fmt.Sprintf("%s/%d", boot, home), // in a lab, hosts are namespaces of one kernel
		Identify: identify, Find: link.FindNamespace, Survivors: link.Survivors, Isolated: isolatedPorts,
	}, nil
}

func isolatedPorts(home uint64) (map[string][2]bool, error) {
	all := map[string][2]bool{}
	err := link.InSandboxes(home, func() error {
		ports, err := nft.With(nftables.TableFamilyBridge, enforce.BridgeTable, enforce.Isolated)
		if nft.Unsupported(err) { // such a kernel has no rules
			return nil
		}
		maps.Copy(all, ports)
		return err
	})
	return all, err
}

func identify(nameOrPath string) (link.Identity, error) {
	ns, err := link.OpenNamespace(nameOrPath)
	if err != nil {
		return link.Identity{}, err
	}
	id, err := ns.Identity()
	return id, errors.Join(err, ns.Close())
}

// ofProcess matches paths that lead to another namespace when the process ID is reused.
var ofProcess = regexp.MustCompile(`^/proc/[0-9]+/`)

// ofInit is the path prefix of process 1, which represents the host.
const ofInit = "/proc/1/"

// IsMistake reports whether a path leads to the host's own namespace by the ID of a process other than 1.
func (h *Host) IsMistake(path string, id link.Identity) bool {
	return id.Cookie == h.Home && ofProcess.MatchString(path) && !strings.HasPrefix(path, ofInit)
}

// survivesReboot reports whether a path means the same container, or the host, after a reboot.
func (h *Host) survivesReboot(path string, id link.Identity) bool {
	return !ofProcess.MatchString(path) || id.Cookie == h.Home && strings.HasPrefix(path, ofInit)
}

// locate looks for the container of a record, and updates where it is. It returns NoEvent if it cannot tell.
func (h *Host) locate(r *Record) Event {
	rebooted := r.Boot != h.Boot
	if r.Handover { // the runtime may move the interface between namespaces, so the VTEP reports its end
		switch {
		case r.Link == Gone:
			return Ended
		case rebooted: // the runtime releases what it had
			return NotStarted
		// A runtime that could not reach overlayd has moved the interface back. It is also there while a container starts.
		case time.Since(r.LeasedAt) > LeaseTime && link.IsHere(r.Interface, r.MAC):
			return Ended
		}
		return Found
	}
	id, err := h.Identify(r.Path())
	switch {
	case err == nil && !rebooted && id == r.Namespace:
		return Found
	case err == nil && rebooted && h.survivesReboot(r.NetNS, id):
		r.Namespace, r.Boot = id, h.Boot
		return Found
	case err != nil && !errors.Is(err, link.ErrNoNamespace):
		return NoEvent
	case rebooted:
		return NotStarted
	}
	r.found = ""
	if r.Namespace.Cookie != h.Home {
		r.found = h.Find(r.Namespace)
	}
	if r.found == "" {
		return Ended
	}
	return Found
}

// Locate looks for the container of an endpoint and applies the result. It returns the record, or nil if there is none.
// The search may scan all processes, so it runs without the lock.
func (t *Table) Locate(id string) *Record {
	old := t.Get(id)
	if old == nil || old.Link == Removed {
		return old
	}
	r := *old
	event := t.Host.locate(&r)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.records[id] != old: // the result may be about a predecessor
		return t.records[id]
	case r.Boot == old.Boot && r.found == old.found:
		return t.update(old, event, nil)
	}
	return t.update(old, event, func(n *Record) { n.Namespace, n.Boot, n.found = r.Namespace, r.Boot, r.found })
}
