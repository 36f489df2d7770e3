package vtep

import (
	"context"
	"net/netip"
	"sync"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/suppress"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/stations"
)

// maxAnnouncements bounds the announcement queue. Further announcements are dropped, and the stale neighbour cache
// entries expire as usual.
const maxAnnouncements = 65536

// announcement is an IP address that has moved to another station. Containers of this host that have talked to the
// old one would keep sending to its MAC for a minute or so.
type announcement struct {
	n   *network
	ip  netip.Addr
	mac addr.MAC
}

// announcer queues announcements, so that callers do not block, and writes them to the TAPs.
type announcer struct {
	change   sync.Locker // VTEP.change
	list     *networkList
	counters *counters
	came     loop.Signal

	mu      sync.Mutex
	waiting []announcement
}

// newAddresses returns the addresses that the tables of n do not assign to mac. It does not check whether they
// belonged to another station before, which may have been removed long ago. An unnecessary announcement does no harm.
func newAddresses(n *network, mac addr.MAC, ips []netip.Addr) []netip.Addr {
	var out []netip.Addr
	for _, ip := range stations.Canonical(ips) {
		if owner, ok := n.fwd.Neighbors.Lookup(ip); !ok || owner != mac {
			out = append(out, ip)
		}
	}
	return out
}

// announce tells the containers of a network that addresses now belong to mac.
func (a *announcer) announce(n *network, mac addr.MAC, ips []netip.Addr) {
	if len(ips) == 0 {
		return
	}
	a.mu.Lock()
	for _, ip := range ips[:min(len(ips), maxAnnouncements-len(a.waiting))] {
		a.waiting = append(a.waiting, announcement{n, ip, mac})
	}
	a.mu.Unlock()
	a.came.Notify()
}

// run is the goroutine that sends announcements.
func (a *announcer) run(ctx context.Context) {
	for loop.Wait(ctx, a.came, loop.Idle) {
		a.send()
	}
}

// send writes the waiting announcements to the TAPs, which are not closed meanwhile. They stay on this
// host, because a bridge does not send a frame back to the TAP that it came from.
func (a *announcer) send() {
	a.change.Lock()
	defer a.change.Unlock()
	a.mu.Lock()
	waiting := a.waiting
	a.waiting = nil
	a.mu.Unlock()
	out := make([]byte, suppress.MaxReplyLen)
	for _, w := range waiting {
		if owner, ok := w.n.fwd.Neighbors.Lookup(w.ip); !ok || owner != w.mac || a.list.get(w.n.cfg.Name) != w.n {
			continue // the announcement is stale
		}
		if frame, ok := suppress.Announce(w.ip, w.mac, out); ok {
			a.counters.created(w.n, frame, w.n.write(0, &gro.Item{Pieces: [][]byte{frame}}))
		}
	}
}
