package clone

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// Path is the HTTP path that returns the daemon's random process ID.
	Path = "/overlayd/process"
	// askTime is the timeout of a request to Path.
	askTime = time.Second
	// askAgain is how often a clone repeats the request, so that the original keeps reporting it.
	askAgain = 15 * time.Second
	// reportStays is how long a clone is reported after its last request.
	reportStays = time.Minute
)

// ErrClone ends a membership because another host has the same identity.
var ErrClone = errors.New("another host has the identity of this node")

// process is the answer of Path.
type process struct {
	ID string `json:"id"`
}

// Detector finds clones of this node and of others.
type Detector struct {
	peers     *peer.Client
	process   string      // random ID of this run of the daemon
	changed   loop.Signal // the addresses of this node may have changed
	comparing sync.WaitGroup

	mu       sync.Mutex
	original string               // address of the host that this one is a clone of; "" = none
	reports  map[string]time.Time // when each problem was last seen, by message
	compared time.Time            // last check whether two other hosts share an identity
}

// New returns a Detector. changed is notified after changes of the replica.
func New(peers *peer.Client, changed loop.Signal) *Detector {
	return &Detector{peers: peers, process: identity.NewID(), changed: changed, reports: map[string]time.Time{}}
}

// report keeps a problem for the operator and logs it the first time.
func (d *Detector) report(text string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.reports[text]) > reportStays {
		d.peers.Log.Error(text)
	}
	d.reports[text] = time.Now()
}

// Reports returns human-readable reports of hosts that share an identity.
func (d *Detector) Reports() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.reports, func(_ string, at time.Time) bool { return time.Since(at) >= reportStays })
	return slices.Sorted(maps.Keys(d.reports))
}

// Refusal returns an error if this host was found to be a clone.
func (d *Detector) Refusal() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.original == "" {
		return nil
	}
	return peer.Refusef("another host, %s, has the identity of this node, as after cloning a disk, "+
		"so this one stays out of the cluster. "+
		"To make it a separate node, run `overlayctl leave --force` and join again. "+
		"If the other host is the copy, do that there, and restart overlayd here", whereIs(d.original))
}

// whereIs describes a host by its address, with or without a port. A placeholder would tell an operator nothing.
func whereIs(address string) string {
	a, _ := netip.ParseAddr(address)
	if withPort, err := netip.ParseAddrPort(address); err == nil {
		a = withPort.Addr()
	}
	if addr.IsPlaceholder(a) {
		return "behind NAT"
	}
	return "at " + address
}

// elsewhere returns this node's registered control addresses that are not local to this host.
func (d *Detector) elsewhere() []string {
	own, _ := net.InterfaceAddrs() // on error, no address counts as local
	self := d.peers.Self
	return slices.DeleteFunc(peer.HostPorts(d.peers.Replica.Node(self.ID), uint32(self.ControlPort)), func(at string) bool {
		a, err := netip.ParseAddrPort(at)
		return err != nil || a.Addr() == self.Listen || slices.ContainsFunc(own, func(x net.Addr) bool {
			p, err := netip.ParsePrefix(x.String())
			return err == nil && p.Addr().Unmap() == a.Addr()
		})
	})
}

// Check returns ErrClone if another host answers with this node's identity. Run then returns ErrClone too.
func (d *Detector) Check(ctx context.Context) error {
	if d.Refusal() != nil {
		return ErrClone
	}
	for _, a := range peer.AskAll(d.elsewhere(), func(at string) (string, error) { return d.processAt(ctx, d.peers.Self.ID, at) }) {
		// An address that maps to this host, such as a floating IP, returns the ID of this process.
		if a.Err == nil && a.Value != d.process {
			d.mu.Lock()
			d.original = a.From
			d.mu.Unlock()
			d.report(d.Refusal().Error())
			d.changed.Notify()
			return ErrClone
		}
	}
	return nil
}

// Run checks when the addresses of the node change, and regularly while one of them is not on this host, because the
// original may have been off when its clone started. It returns ErrClone, or nil when ctx ends.
func (d *Detector) Run(ctx context.Context) error {
	for known := d.reachedAt(); ; {
		var again <-chan time.Time
		checked := time.Now()
		if len(d.elsewhere()) > 0 {
			again = time.After(askAgain)
		}
		for due := false; !due; {
			select {
			case <-d.changed:
				now := d.reachedAt()
				due, known = !slices.Equal(known, now) || d.Refusal() != nil, now
			case <-again:
				due, again = !d.peers.PutsOff(checked, peer.RestingPoll), time.After(askAgain)
			case <-ctx.Done():
				return nil
			}
		}
		if err := d.Check(ctx); err != nil {
			return err
		}
	}
}

// reachedAt returns the addresses of this node, with its placeholder if it is behind NAT.
func (d *Detector) reachedAt() []netip.Addr {
	return append(slices.Clip(d.peers.Addresses()), d.peers.Advertised())
}

// StandAside reports this clone, here and to the original, until ctx ends or gone is closed.
func (d *Detector) StandAside(ctx context.Context, gone <-chan struct{}) {
	for loop.Wait(ctx, gone, askAgain) {
		d.report(d.Refusal().Error())
		d.mu.Lock()
		original := d.original
		d.mu.Unlock()
		_, _ = d.processAt(ctx, d.peers.Self.ID, original) // the request itself is the report
	}
}

// processAt asks for the process at an address, which has to prove that it is the given node. A daemon of the first
// release answers without an ID.
func (d *Detector) processAt(ctx context.Context, node, at string) (string, error) {
	p, err := peer.Get[process](ctx, peer.Dialed(at, askTime, func(ctx context.Context) (*tls.Conn, error) {
		return d.peers.Connect(ctx, identity.Expect{NodeID: node, Overdue: true}, at)
	}), Path+"?process="+url.QueryEscape(d.process))
	if _, answered := errors.AsType[peer.StatusError](err); answered {
		return "", nil
	}
	return p.ID, err
}

// ServeHTTP serves Path. A caller with the same certificate and another process ID is a clone of this host.
func (d *Detector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	caller, ok := d.peers.Authorize(w, r, peer.AnyRole, true)
	if !ok {
		return
	}
	if caller.NodeID == d.peers.Self.ID && r.URL.Query().Get("process") != d.process {
		from, _, _ := net.SplitHostPort(r.RemoteAddr)
		d.report(fmt.Sprintf("another host, %s, has a copy of this node's disk and identity, so it stays out of the cluster: "+
			"run `overlayctl leave --force` there and join again", whereIs(from)))
	}
	peer.WriteJSON(w, process{d.process})
}

// Conflict investigates a node that gossip has seen at two addresses. The node may have been cloned or may have moved.
// Conflict checks one node at a time.
func (d *Detector) Conflict(id string, a, b netip.Addr) {
	d.peers.Seen(id, b) // perhaps a manager whose new address this node could not learn
	n := d.peers.Replica.Node(id)
	d.mu.Lock()
	defer d.mu.Unlock()
	if n == nil || id == d.peers.Self.ID || time.Since(d.compared) < askAgain {
		return
	}
	d.compared = time.Now()
	d.comparing.Go(func() {
		var process [2]string
		for i, at := range []netip.Addr{a, b} {
			var err error
			process[i], err = d.processAt(context.Background(), id, netip.AddrPortFrom(at, uint16(n.ControlPort)).String())
			if err != nil || process[i] == "" {
				return
			}
		}
		if process[0] != process[1] {
			d.report(fmt.Sprintf("two hosts, at %v and %v, have the identity of node %s, as after cloning a disk: "+
				"run `overlayctl leave --force` on the copy and join again", a, b, n.Name))
		}
	})
}

// Wait waits for the goroutine of Conflict. Call it after the gossip is closed.
func (d *Detector) Wait() { d.comparing.Wait() }
