package controlplane

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Errors for callers to check.
var (
	ErrNotMember = errors.New("this node is in no cluster: create one with `overlayctl init`, or join one with `overlayctl join`")
	ErrMember    = errors.New("this node is in a cluster already: run `overlayctl leave` first")
)

// DataError means that the stored data of the membership cannot be used: it is damaged, of a newer release, or
// readable by others. Whatever does not need the cluster can continue.
type DataError struct{ Err error }

func (e *DataError) Error() string { return e.Err.Error() }

// Unwrap returns the reason.
func (e *DataError) Unwrap() error { return e.Err }

// minRestartWait is the first wait before a failed membership is started again. It doubles up to maxRestartWait.
const (
	minRestartWait = time.Second
	maxRestartWait = 30 * time.Second
)

// Node is the control plane of one host. Outside a cluster it waits for Init or Join.
type Node struct {
	cfg     Config
	log     *slog.Logger
	replica *state.Replica
	hub     *hub         // guards changes of replica
	path    atomic.Int64 // see SetPathMTU
	process string       // ID of this run of the daemon
	doubles doubles
	examine atomic.Pointer[Examiner]
	explain atomic.Pointer[Explainer]
	yield   atomic.Pointer[Yielder]
	figures atomic.Pointer[func() *overlaydv1.Figures]
	opener  atomic.Pointer[SealOpener]
	capture atomic.Pointer[Capturer]

	saveMu sync.Mutex    // serialises writing and removing the file of the replica
	synced gossip.Digest // of the replica that SaveReplica wrote; zero = the file may be older

	mu     sync.Mutex // serialises Init, Join and Leave
	member atomic.Pointer[member]
	begin  chan *attempt // to Run
}

// attempt is the first start of a membership.
type attempt struct {
	member  *member
	started chan error // capacity 1
}

// New returns a node with its stored state, which can be watched at once. It creates cfg.Dir. Call Run next. The
// error is a *DataError if the node is in a cluster and cannot take part in it.
func New(cfg Config) (*Node, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	if err := cfg.tidy(); err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, log: cfg.Log, replica: state.NewReplica(), begin: make(chan *attempt), process: identity.NewID()}
	n.hub = newHub(n.whole)
	if err := cfg.writable(); err != nil {
		n.log.Warn("cannot use the data directory; this host can neither create nor join a cluster", "error", err)
	}
	l, err := loadLocal(cfg.localFile())
	if err != nil {
		return nil, &DataError{err}
	}
	if l == nil {
		return n, nil
	}
	creds, err := identity.Load(cfg.identityDir())
	if err != nil {
		return nil, &DataError{fmt.Errorf("load the identity of node %s: %w", l.Name, err)}
	}
	if creds.NodeID() != l.NodeID || creds.ClusterID() != l.ClusterID {
		return nil, &DataError{fmt.Errorf("%s is for node %s of cluster %s, but the certificate beside it is for node %s of cluster %s: restore both from one backup, or remove the data directory and join again",
			cfg.localFile(), l.NodeID, l.ClusterID, creds.NodeID(), creds.ClusterID())}
	}
	if err := n.loadCopy(); err != nil {
		// The copy only saves time until a manager answers.
		n.log.Warn("cannot use the local copy of the state; fetching it again", "error", err)
	}
	m := newMember(n, l, creds)
	m.cleared = make(chan struct{})
	n.member.Store(m)
	return n, nil
}

// Run takes part in the cluster, or waits for Init or Join, until ctx ends. It logs errors and tries again, because
// forwarding does not depend on the control plane.
func (n *Node) Run(ctx context.Context) error {
	wait := minRestartWait
	for {
		m := n.member.Load()
		started := make(chan error, 1)
		if m == nil {
			select {
			case a := <-n.begin:
				m, started = a.member, a.started
			case <-ctx.Done():
				return nil
			}
		}
		began := time.Now()
		err := m.alone(ctx)
		m.clear()
		if err == nil {
			m.bind(machineID())
			err = m.run(ctx, func(err error) { started <- err })
		}
		switch {
		case ctx.Err() != nil:
			if err != nil && !errors.Is(err, context.Canceled) {
				n.log.Warn("the control plane did not shut down cleanly", "error", err)
			}
			return nil
		case errors.Is(err, errGone):
			if err != errGone {
				n.log.Warn("this node left its cluster, with an error", "error", err)
			}
			continue
		case n.member.Load() == nil:
			continue // the first start failed, and its caller has the error
		case errors.Is(err, errDouble):
			if m.standAside(ctx); ctx.Err() == nil {
				if err := n.forget(); err != nil {
					n.log.Warn("this node left its cluster, with an error", "error", err)
				}
			}
			continue
		}
		if time.Since(began) > maxRestartWait {
			wait = minRestartWait
		}
		n.log.Error("the control plane stopped; forwarding continues with the last known state", "error", err, "retry", wait)
		select {
		case <-time.After(wait):
		case <-m.gone:
		case <-ctx.Done():
			return nil
		}
		wait = min(2*wait, maxRestartWait)
	}
}

// start makes Run begin the membership m, and returns when the node takes part. If that fails, nothing of m remains.
func (n *Node) start(ctx context.Context, m *member) error {
	if m.found == nil { // the first manager saves it when the cluster exists: a crash before that leaves no membership
		if err := m.save(); err != nil {
			return errors.Join(err, n.forget())
		}
	}
	a := &attempt{member: m, started: make(chan error, 1)}
	select {
	case n.begin <- a:
	case <-ctx.Done():
		return errors.Join(ctx.Err(), n.forget())
	}
	// From here on the attempt ends by itself.
	if err := <-a.started; err != nil {
		return errors.Join(err, n.forget())
	}
	return nil
}

// forget deletes everything that this node stores of its cluster. It deletes the files before it ends the membership,
// because Init and Join may write new ones right after that.
func (n *Node) forget() error {
	n.saveMu.Lock()
	defer n.saveMu.Unlock()
	n.synced = gossip.Digest{}
	var errs []error
	// Delete the file that shows a membership first, so that a crash leaves none.
	for _, path := range []string{n.cfg.localFile(), n.cfg.identityDir(), n.cfg.raftDir(), n.cfg.copyFile()} {
		errs = append(errs, os.RemoveAll(path))
	}
	n.doubles.mu.Lock()
	n.doubles.above, n.doubles.seen = "", nil
	n.doubles.mu.Unlock()
	n.hub.replace(func() {
		n.member.Store(nil)
		n.replica.Clear()
	})
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("remove what is left of the membership: %w", err)
	}
	return nil
}

// Watch follows the networks, nodes and endpoints that this node knows. The watch continues when the node leaves a
// cluster and joins another.
func (n *Node) Watch() *Watcher { return n.hub.watch() }

// Self returns the IDs of this node and its cluster, or "" outside a cluster.
func (n *Node) Self() (nodeID, clusterID string) {
	if m := n.member.Load(); m != nil {
		return m.local.NodeID, m.local.ClusterID
	}
	return "", ""
}

// Choice returns how the addresses of this node were chosen. It is zero outside a cluster, and for members since the
// first release.
func (n *Node) Choice() Choice {
	if m := n.member.Load(); m != nil {
		m.localMu.Lock()
		defer m.localMu.Unlock()
		return m.local.Choice
	}
	return Choice{}
}

// SetChoice stores how the addresses of this node are chosen from now on. The addresses themselves are changed by a
// command.
func (n *Node) SetChoice(c Choice) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	m.localMu.Lock()
	m.local.Choice = c
	m.localMu.Unlock()
	return m.save()
}

// Tables returns this node's copy of the state, for reading. It may be behind the managers: see Fresh.
func (n *Node) Tables() *state.Replica { return n.replica }

func (n *Node) whole() (uint64, []*statev1.Delta) {
	index := n.replica.Index()
	var out []*statev1.Delta
	for _, x := range n.replica.Networks() {
		out = append(out, &statev1.Delta{Index: x.Index, Network: x})
	}
	for _, x := range n.replica.Nodes() {
		out = append(out, &statev1.Delta{Index: x.Index, Node: x})
	}
	for _, x := range n.replica.Endpoints("", "") {
		out = append(out, &statev1.Delta{Index: x.Index, Endpoint: x})
	}
	return index, out
}

func (n *Node) current() (*member, error) {
	if m := n.member.Load(); m != nil {
		return m, nil
	}
	return nil, ErrNotMember
}
