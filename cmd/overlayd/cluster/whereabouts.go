package cluster

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/overlayd/overlayd/vtep/link"
)

// whereabouts is what is known of the network namespace of an attachment.
type whereabouts int

const (
	unsure whereabouts = iota // it could not be looked for
	here
	gone
	// absent is a namespace that is not there and that was not seen since this host started. It may come yet, as by a script that
	// runs at boot; or this is the copy of another host's disk, and the container runs there.
	absent
)

// bootID tells this run of the host from others: by its kernel, and by the namespace that the daemon is in, which stands for
// the host where hosts are namespaces.
func bootID(home uint64) string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		b = []byte("unknown")
	}
	return fmt.Sprintf("%s/%d", strings.TrimSpace(string(b)), home)
}

// ofProcess matches paths that lead to somebody else's namespace when the number of the process is used again.
var ofProcess = regexp.MustCompile(`^/proc/[0-9]+/`)

// identityOf returns which namespace a name or a path leads to. The error wraps link.ErrNoNamespace if there is none.
func identityOf(nameOrPath string) (link.Identity, error) {
	ns, err := link.OpenNamespace(nameOrPath)
	if err != nil {
		return link.Identity{}, err
	}
	id, err := ns.Identity()
	return id, errors.Join(err, ns.Close())
}

// isHost reports whether a path leads to the host's own namespace by the number of some process. Process 1 stands for the
// host; of any other it is a mistake more often than a plan.
func (f *Follower) isHost(path string, id link.Identity) bool {
	return id.Cookie == f.home && ofProcess.MatchString(path) && !strings.HasPrefix(path, ofFirst)
}

// ofFirst begins the paths of process 1, which is there whenever the host is.
const ofFirst = "/proc/1/"

// lasts reports whether a path means the same namespace after the host has started again.
func (f *Follower) lasts(path string, id link.Identity) bool {
	return !ofProcess.MatchString(path) || id.Cookie == f.home && strings.HasPrefix(path, ofFirst)
}

// locate looks for the namespace of an attachment. f.mu is held.
func (f *Follower) locate(a *attachment) whereabouts {
	if a.Handover {
		return f.locateHandover(a)
	}
	id, err := identityOf(a.path())
	switch {
	case err == nil && id == a.Namespace && a.Boot == f.boot:
		return here
	case err == nil && a.Boot != f.boot && f.lasts(a.NetNS, id):
		// Names are given on purpose: the container has been started again with the host, or is the host.
		a.Namespace, a.Boot, a.Ended = id, f.boot, false
		f.changed = true
		return here
	case err != nil && !errors.Is(err, link.ErrNoNamespace):
		return unsure
	case a.Boot != f.boot && a.Ended:
		return gone
	case a.Boot != f.boot:
		return absent
	}
	a.found = ""
	if a.Namespace.Cookie != f.home {
		a.found = link.FindNamespace(a.Namespace)
	}
	if a.found == "" {
		return gone
	}
	return here
}

// locateHandover goes by the interface, since a container tool may move it between namespaces. After a restart of the host the
// tool itself releases what it had. Containers.EngineUp ends the rest.
func (f *Follower) locateHandover(a *attachment) whereabouts {
	if a.Boot != f.boot && a.Ended {
		return gone
	}
	if a.Boot != f.boot {
		return absent
	}
	if n := f.networks[a.Network]; a.there && n != nil && n.up && f.vtep != nil {
		got, err := f.find(n, a)
		a.taken = err == nil && got.Gone
	}
	// A tool that could not tell overlayd of the end of its container has put the interface back. While a container starts it is
	// there as well, for a moment.
	if time.Since(a.Leased) > leaseTime && link.IsHere(a.Interface, a.MAC) {
		a.taken = true
	}
	if a.taken {
		return gone
	}
	return here
}
