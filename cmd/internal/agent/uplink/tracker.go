package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/protection"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	hostlink "github.com/overlayd/overlayd/vtep/link"
)

const (
	// pause is the least time between two snapshots of the host. The scope in force stays safe meanwhile.
	pause = 500 * time.Millisecond
	// pauseShare lengthens the pause to this multiple of the time that a snapshot takes.
	pauseShare = 20
	// resyncEvery is the time between two snapshots without a notification, because routes can change without one.
	// It grows to resyncEach for each node, so that the cost stays the same.
	resyncEvery, resyncEach = 30 * time.Second, 100 * time.Millisecond
	retryEvery              = 2 * time.Second
)

var (
	inspectCheck = &health.Check{
		Level:   slog.LevelWarn,
		Message: "cannot read the interfaces and routes of this host; keeping the allowed underlay as it is",
	}
	storeCheck = &health.Check{
		Name: "underlay_record", Level: slog.LevelWarn, Once: true, Message: "cannot save the allowed underlay; will retry",
		Effect: "after a restart the node may use outdated interfaces", Remedy: "make the data directory writable, and free some space",
	}
	loadCheck = &health.Check{
		Name:    "underlay_record",
		Level:   slog.LevelWarn,
		Message: "cannot read the allowed underlay; recording it again from the addresses of this node",
		Effect:  "a list that was given with --underlay is lost",
		Remedy:  "check `overlayctl status`, and run `overlayctl node update --underlay` with that list, or with auto",
	}
)

// Config configures a Tracker.
type Config struct {
	DataDir string
	// Protections keeps a copy of the record, and knows the nodes while there is no replica. It is nil if clustering is disabled.
	Protections *protection.Keeper
	Cluster     *controlplane.Node // nil = clustering is disabled
	Allowed     route.Allowed      // underlay.allow; it overrides the record
	Configured  []netip.Addr       // underlay.addresses
	Static      []netip.Addr       // the peers of static networks
	Port        func() uint16      // of VXLAN
	Rules       *ruleset.Applier   // nil = the daemon leaves the host's network alone
	// Apply gets each new scope. It must not call the Tracker.
	Apply func(*route.Scope)
	// Changed is called when the addresses that the node should advertise may have changed. It may be nil, and must not block.
	Changed func()
	Log     *slog.Logger
}

// Tracker keeps the allowed underlay up to date.
type Tracker struct {
	cfg    Config
	health *health.Tracker
	loops  loopGuard

	changing sync.Mutex // held from Choose until the Change ends

	mu       sync.Mutex
	record   *record // nil outside a cluster
	joining  *record // becomes the record of the next membership
	store    *store
	recorded bool // this process has had a record
	pins     pins
	scope    *route.Scope
	devices  []*device           // the host's interfaces at the last refresh
	vpns     []vpnDevice         // those of them that carry the underlay
	nodes    []netip.Addr        // the first address of each other node at the last refresh
	private  map[netip.Addr]bool // see membership.onlyPrivate

	refreshed position // of the last Refresh, if it has succeeded
}

// New loads the record. Call Refresh before any traffic is sent, and then Run.
func New(cfg Config) *Tracker {
	t := &Tracker{cfg: cfg, health: health.New(cfg.Log), pins: pins{}, store: newStore(&cfg)}
	t.loops = loopGuard{cluster: cfg.Cluster, rules: cfg.Rules, health: t.health, wake: loop.NewSignal()}
	if cfg.Cluster != nil {
		var err error
		t.record, err = t.store.load()
		t.health.Set(loadCheck, "", err)
	}
	return t
}

// Restore installs the rule of a node whose daemon does not run yet, from its protections. It does not modify the data directory, and
// uses neither cfg.Cluster nor cfg.Apply.
func Restore(cfg Config) error {
	r, err := newStore(&cfg).load()
	nodes := cfg.Protections.Record().Nodes
	if r == nil || nodes[r.Node].Name == "" { // an earlier release may have left that cluster
		return err
	}
	t, m := &Tracker{cfg: cfg, pins: pins{}}, recordedMembership(nodes, r.Node)
	var u ruleset.Underlay
	if err := inspect(cfg.Port(), func(h *host) {
		r, scope := t.derive(h, r, m)
		u = t.guard(h.devices, r, scope, m)
	}); err != nil {
		return err
	}
	if err := cfg.Rules.SetUnderlay(u); !nft.Unsupported(err) { // the daemon reports that
		return err
	}
	return nil
}

// Run follows the host and the cluster until ctx ends.
func (t *Tracker) Run(ctx context.Context) error {
	changes, err := hostlink.Watch(ctx, t.cfg.Log)
	if err != nil {
		return fmt.Errorf("follow the interfaces of this host: %w", err)
	}
	wake := loop.NewSignal()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		for range changes {
			wake.Notify()
		}
	})
	if t.cfg.Cluster != nil {
		watching.Go(func() { t.watchCluster(ctx, wake) })
	}
	if t.cfg.Cluster != nil && t.cfg.Rules != nil {
		watching.Go(func() { t.loops.run(ctx) })
	}
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		failed := t.Refresh() != nil
		loop.Sleep(ctx, max(pause, pauseShare*time.Since(begin)))
		if failed {
			return retryEvery
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		return max(resyncEvery, resyncEach*time.Duration(len(t.nodes)))
	})
	return nil
}

func (t *Tracker) watchCluster(ctx context.Context, wake loop.Signal) {
	w := t.cfg.Cluster.WatchWithoutEndpoints()
	defer w.Close()
	for {
		u, err := w.Next(ctx)
		if err != nil {
			return // ctx has ended
		}
		t.loops.note(u)
		if u.Replaced || slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool { return d.Node != nil || d.RemovedNode != "" }) {
			wake.Notify()
		}
	}
}

// CatchUp is Refresh, unless the last one was for the present state of the cluster. Run follows the changes of the host.
func (t *Tracker) CatchUp() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := t.position(); now.self != "" && now == t.refreshed {
		return nil
	}
	return t.refresh()
}

// position identifies a state of the cluster.
type position struct {
	self       string
	index, sum uint64
}

func (t *Tracker) position() (p position) {
	if t.cfg.Cluster != nil {
		p.self, _ = t.cfg.Cluster.Self()
		p.index, p.sum = t.cfg.Cluster.Tables().Position()
	}
	return p
}

// Refresh takes a snapshot of the host, and applies the scope. After an error the previous scope stays in force.
func (t *Tracker) Refresh() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.position()
	t.refreshed = position{}
	err := t.refresh()
	if err == nil {
		t.refreshed = at
	}
	return err
}

// membership is what the control plane knows of this node. id is "" outside a cluster.
type membership struct {
	id        string
	choice    controlplane.Choice
	addresses []netip.Addr
	others    []netip.Addr // the first address of each other node that is not behind NAT
	peers     []netip.Addr // all their addresses
	managers  []netip.Addr // all addresses of the other managers
	private   []netip.Addr // all addresses of the other nodes behind NAT; a route to one says nothing about that node
	nat       bool         // a node is behind NAT, which may be this one

	gossipPort, controlPort uint16
}

func membershipOf(replica *state.Replica, id string) membership {
	m := membership{id: id}
	for _, n := range replica.Nodes() {
		m.add(n.Id, protection.NodeOf(n))
	}
	return m
}

func recordedMembership(nodes map[string]protection.Node, self string) membership {
	m := membership{id: self}
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		m.add(id, nodes[id])
	}
	return m
}

func (m *membership) add(id string, n protection.Node) {
	m.nat = m.nat || n.BehindNAT
	if id == m.id {
		m.addresses, m.gossipPort, m.controlPort = n.Addresses, n.GossipPort, n.ControlPort
		return
	}
	if n.BehindNAT {
		m.private = append(m.private, n.Addresses...)
		return
	}
	if len(n.Addresses) == 0 {
		return
	}
	m.others, m.peers = append(m.others, n.Addresses[0]), append(m.peers, n.Addresses...)
	if n.Manager {
		m.managers = append(m.managers, n.Addresses...)
	}
}

// onlyPrivate returns the addresses that only nodes behind NAT have.
func (m *membership) onlyPrivate() map[netip.Addr]bool {
	only := map[netip.Addr]bool{}
	for _, a := range m.private {
		only[a] = true
	}
	for _, a := range m.peers {
		delete(only, a)
	}
	return only
}

func (t *Tracker) membership() (m membership) {
	cp := t.cfg.Cluster
	if cp == nil {
		return m
	}
	id, _ := cp.Self()
	m = membershipOf(cp.Tables(), id)
	if id != "" && cp.Tables().Index() == 0 {
		m = recordedMembership(t.cfg.Protections.Record().Nodes, id)
	}
	m.choice = cp.Choice()
	return m
}

func (t *Tracker) refresh() error {
	var (
		next     *record
		scope    *route.Scope
		devices  []*device
		steering ruleset.Steering
		vpns     []vpnDevice
	)
	m := t.membership()
	if m.id != "" || len(t.cfg.Static) > 0 || !t.cfg.Allowed.IsZero() {
		err := inspect(t.cfg.Port(), func(h *host) {
			next, scope = t.derive(h, t.recordOf(h, m), m)
			devices, steering = h.devices, t.steering(h, next, scope, m)
			vpns = carryingVPNs(h, scope, m, t.vpns)
		})
		t.health.Set(inspectCheck, "", err)
		if err != nil {
			return err
		}
	}
	if next != nil && t.record != nil && t.cfg.Changed != nil {
		unchanged := scope.Equal(t.scope) && slices.Equal(next.facing(m.others), t.record.facing(t.nodes))
		if !unchanged {
			t.cfg.Changed()
		}
	}
	t.record, t.devices, t.nodes, t.vpns = next, devices, m.others, vpns
	t.private = m.onlyPrivate()
	t.loops.carry(vpns)
	peersAreLost := m.id != "" && t.cfg.Cluster.Tables().Index() == 0 && len(m.addresses) == 0 // the rule in the kernel knows them
	if t.cfg.Rules != nil && !peersAreLost {
		t.health.Set(steerCheck, "", t.cfg.Rules.SetSteering(steering))
		t.health.Set(guardCheck, "", t.cfg.Rules.SetUnderlay(t.guard(devices, next, scope, m)))
	}
	if !scope.Equal(t.scope) {
		t.scope = scope
		t.cfg.Log.Info("the allowed underlay has changed", "allowed", describe(scope))
		t.cfg.Apply(scope)
	}
	t.health.Set(storeCheck, "", t.save())
	t.health.SetText(downCheck, "", t.outage())
	return nil
}

// recordOf returns the record of a membership, or nil outside a cluster.
func (t *Tracker) recordOf(h *host, m membership) *record {
	if m.id == "" {
		return nil
	}
	var r record
	switch {
	case t.joining != nil:
		r = *t.joining
	case t.record != nil && (t.record.Node == m.id || t.record.Node == ""):
		r = *t.record
	}
	// An earlier release drops the names of a choice. With names it is DNS that changes the addresses, and DNS must not move the underlay.
	changedByEarlierRelease := t.joining == nil && len(m.choice.Names) == 0 && !slices.Equal(r.Stated, m.choice.Stated)
	if r.Allowed.IsZero() && (len(r.Links) == 0 || changedByEarlierRelease) {
		r = inherited(h, m.choice, m.addresses, t.cfg.Configured)
		r.keepManagers(h, m.choice.Toward, m.managers)
	}
	r = corrected(h, r, m.choice, t.cfg.Configured)
	r.Node = m.id
	return &r
}

// derive returns the updated record and the scope. r is nil outside a cluster.
func (t *Tracker) derive(h *host, r *record, m membership) (*record, *route.Scope) {
	var scope *route.Scope
	if r != nil {
		var next record
		next, scope = follow(h, *r, m.others, m.choice.Toward)
		r = &next
	}
	static := slices.DeleteFunc(slices.Clone(t.cfg.Static), func(a netip.Addr) bool { return slices.Contains(m.others, a) })
	switch {
	case !t.cfg.Allowed.IsZero():
		scope = listed(h, t.cfg.Allowed)
	case r == nil || r.Allowed.IsZero():
		t.pins.follow(h, static)
		scope = t.pins.extend(scope, static)
	case scope != nil:
		scope.Exempt = static // --underlay is about the cluster
	}
	return r, scope
}

// save writes the record if it has changed.
func (t *Tracker) save() error {
	r := t.record
	if r == nil {
		r = t.joining // a crash must not lose the operator's list
	}
	// Only leaving a cluster removes the record. A start without a membership does not, because a lost node.json may come back.
	t.recorded = t.recorded || r != nil
	if t.cfg.Cluster == nil || !t.recorded {
		return nil
	}
	if err := t.store.save(r); err != nil {
		return fmt.Errorf("cannot save the allowed underlay: %w", err)
	}
	return nil
}
