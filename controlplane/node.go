package controlplane

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/clone"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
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
	cfg      Config
	log      *slog.Logger
	replica  *replica.Replica
	path     atomic.Int64 // see SetPathMTU
	handlers registry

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
	n := &Node{cfg: cfg, log: cfg.Log, replica: replica.New(cfg.copyFile()), begin: make(chan *attempt)}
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
	if version := cfg.localVersion(l); l.VXLANPort != 0 && l.Version != version { // underlay.port was set or removed
		l.Version = version
		if err := l.save(cfg.localFile()); err != nil {
			n.log.Warn("cannot save where this node gets its VXLAN port from; do not downgrade it", "error", err)
		}
	}
	if err := n.replica.Load(); err != nil {
		// The file only saves time until a manager answers.
		n.log.Warn("cannot use the local copy of the state; fetching it again", "error", err)
	}
	n.member.Store(newMember(n, l, creds))
	return n, nil
}

// Run takes part in the cluster, or waits for Init or Join, until ctx ends. It logs errors and tries again, because
// forwarding does not depend on the control plane.
func (n *Node) Run(ctx context.Context) error {
	backoff := loop.Backoff{Min: minRestartWait, Max: maxRestartWait}
	for {
		a := &attempt{member: n.member.Load(), started: make(chan error, 1)}
		if a.member == nil {
			select {
			case a = <-n.begin:
			case <-ctx.Done():
				return nil
			}
		}
		m, began := a.member, time.Now()
		err := m.clones.Check(ctx)
		m.markChecked()
		if err == nil {
			m.bind(machineID())
			err = m.run(ctx, a.started)
		}
		if errors.Is(err, clone.ErrClone) && n.member.Load() != nil {
			if m.clones.StandAside(ctx, m.gone); ctx.Err() != nil {
				return nil
			}
			err = errGone
		}
		switch {
		case errors.Is(err, errGone):
			if err := n.forget(); err != nil {
				n.log.Warn("this node left its cluster, with an error", "error", err)
			}
		case ctx.Err() != nil:
			if err != nil && !errors.Is(err, context.Canceled) {
				n.log.Warn("the control plane did not shut down cleanly", "error", err)
			}
		case n.member.Load() != nil: // otherwise the first start failed, and its caller has the error
			if time.Since(began) > maxRestartWait {
				backoff.Reset()
			}
			wait := backoff.Fail(time.Now())
			n.log.Error("the control plane stopped; forwarding continues with the last known state", "error", err, "retry", wait)
			loop.Wait(ctx, m.gone, wait)
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// machineID returns the ID of this machine, or "" if there is none, as in some containers. A hypervisor gives a
// cloned virtual machine another one.
func machineID() string {
	for _, file := range []string{"/sys/class/dmi/id/product_uuid", "/etc/machine-id"} {
		if b, err := os.ReadFile(file); err == nil && len(strings.TrimSpace(string(b))) >= 32 {
			return strings.ToLower(strings.TrimSpace(string(b)))
		}
	}
	return ""
}

// bind ties the identity to this machine, after no other host has answered with it. A disk may be moved on purpose.
func (m *member) bind(machine string) {
	was := m.file.get().Machine
	if machine == "" || machine == was {
		return
	}
	m.file.set(func(l *local) { l.Machine = machine }) // saved with the next change
	if was != "" {
		m.log.Warn("the data directory comes from another machine, which does not answer, so this one replaces it. If both should run, run `overlayctl leave --force` on one of them and join again", "was", was, "is", machine)
	}
}

// start makes Run begin the membership m, and returns when the node takes part. If that fails, nothing of m remains.
func (n *Node) start(ctx context.Context, m *member) error {
	m.markChecked()      // a new identity has no clone
	if m.create == nil { // the first manager saves it when the cluster exists: a crash before that leaves no membership
		if err := m.file.save(); err != nil {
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
	// Delete the file that shows a membership first, so that a crash leaves none.
	err := errors.Join(os.RemoveAll(n.cfg.localFile()), os.RemoveAll(n.cfg.identityDir()), os.RemoveAll(n.cfg.raftDir()))
	if err = errors.Join(err, n.replica.Clear(func() { n.member.Store(nil) })); err != nil {
		return fmt.Errorf("remove what is left of the membership: %w", err)
	}
	return nil
}

// Watch follows the networks, nodes and endpoints that this node knows. The watch continues when the node leaves a
// cluster and joins another.
func (n *Node) Watch() *Watcher { return n.replica.Watch() }

// Self returns the IDs of this node and its cluster, or "" outside a cluster.
func (n *Node) Self() (nodeID, clusterID string) {
	if m := n.member.Load(); m != nil {
		return m.self.ID, m.self.ClusterID
	}
	return "", ""
}

// Choice returns how the addresses of this node were chosen. It is zero outside a cluster, and for members since the
// first release.
func (n *Node) Choice() Choice {
	if m := n.member.Load(); m != nil {
		return m.file.get().Choice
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
	m.file.set(func(l *local) { l.Choice = c })
	return m.file.save()
}

// Readdressed reports that the addresses of this host have changed. It drops connections from the old ones, which
// would fail one by one.
func (n *Node) Readdressed([]netip.Addr) {
	if m := n.member.Load(); m != nil {
		m.peers.Reconnect()
	}
}

// Tables returns this node's replica of the state, for reading. It may be behind the managers: see Fresh.
func (n *Node) Tables() *state.Replica { return n.replica.Tables }

// Ask requests missing changes from a manager, without waiting for the answer. It is called for packets of unknown
// endpoints. Anybody can send such packets, so it makes at most 50 requests at once, and then four a second.
func (n *Node) Ask() {
	if m := n.member.Load(); m != nil {
		m.sync.RequestLimited()
	}
}

// SaveReplica writes the replica to disk and waits for the disk, unless the file is up to date. After a crash, the next
// start sees at least what Tables showed before the call. Outside a cluster it does nothing.
func (n *Node) SaveReplica() error { return n.replica.Save(true) }

// ReadCopy returns the replica in a data directory, and changes nothing there. It is empty if there is no file.
func ReadCopy(dir string) (*state.Replica, error) {
	r := replica.New((&Config{Dir: dir}).copyFile())
	return r.Tables, r.Load()
}

// Doubles describes, for people, which hosts share an identity.
func (n *Node) Doubles() []string {
	if m := n.member.Load(); m != nil {
		return m.clones.Reports()
	}
	return nil
}

// IsCopy reports whether this host was found to be a clone of another one that runs.
func (n *Node) IsCopy() bool {
	m := n.member.Load()
	return m != nil && m.clones.Refusal() != nil
}

// Sole returns an error if this host is the clone of another one. A clone must neither change anything nor use the
// node's addresses. After a start, Sole waits until that is known.
func (n *Node) Sole(ctx context.Context) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	select {
	case <-m.checked:
		return m.clones.Refusal()
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *Node) current() (*member, error) {
	if m := n.member.Load(); m != nil {
		return m, nil
	}
	return nil, ErrNotMember
}
