package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/keyexchange/keyexchangetest"
	"github.com/overlayd/overlayd/controlplane"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
)

func TestMain(m *testing.M) {
	// memberlist does not wait for a probe that is under way when it shuts down; it ends with its own timeout.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"))
}

// fake is a VTEP and its Underlay. It records calls and rejects what a real VTEP would.
type fake struct {
	keyexchangetest.Store
	mu    sync.Mutex
	calls []string
	fail  map[string]error // by the first word of the call, or the call

	open     bool
	at       []netip.Addr // as passed to Open
	networks map[string]*fakeNetwork
	left     map[string][]string // unclaimed, by network
	orphans  []addr.VNI          // kept

	nodes  map[netip.Addr]vtep.Node
	keys   [][]byte
	self   netip.Addr
	paths  []vtep.PathStatus
	traced bool // calls about nodes are among the calls
}

type fakeNetwork struct {
	vtep.Network
	peers    []netip.Addr
	mappings map[addr.MAC]addr.Mapping
	attached map[string]vtep.Attachment
}

func newFake() *fake {
	return &fake{fail: map[string]error{}, networks: map[string]*fakeNetwork{}, left: map[string][]string{}, nodes: map[netip.Addr]vtep.Node{}}
}

func (f *fake) call(verb, format string, args ...any) error {
	text := verb + " " + fmt.Sprintf(format, args...)
	f.calls = append(f.calls, text)
	if err := f.fail[text]; err != nil {
		return err
	}
	return f.fail[verb]
}

// took returns the calls since the last time.
func (f *fake) took() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := f.calls
	f.calls = nil
	return out
}

func (f *fake) Open(at []netip.Addr) (VTEP, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("open", ""); err != nil {
		return nil, err
	}
	f.open, f.at = true, at
	return f, nil
}

func (f *fake) OnUnknown(func()) {}

func (f *fake) Move(addresses []netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.call("move", "%v", addresses)
}

func (f *fake) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open = false
	return f.call("close", "")
}

func (f *fake) AddNetwork(n vtep.Network) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("add", "%s %v", n.Name, n.VNI); err != nil {
		return err
	}
	for name, o := range f.networks {
		if name == n.Name || o.VNI == n.VNI {
			return &vtep.ConfigError{Field: "vni", Err: fmt.Errorf("%v or %s is that of network %s: choose another", n.VNI, n.Name, name)}
		}
	}
	x := &fakeNetwork{Network: n, peers: n.Peers, mappings: map[addr.MAC]addr.Mapping{}, attached: map[string]vtep.Attachment{}}
	for _, m := range n.Mappings {
		x.mappings[m.MAC] = m
	}
	f.networks[n.Name] = x
	return nil
}

func (f *fake) on(name string, do func(*fakeNetwork)) error {
	n := f.networks[name]
	if n == nil {
		return vtep.ErrNoNetwork
	}
	do(n)
	return nil
}

func (f *fake) RemoveNetwork(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("remove", "%s", name); err != nil {
		return err
	}
	return f.on(name, func(*fakeNetwork) { delete(f.networks, name) })
}

func (f *fake) SetPeers(name string, peers []netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("peers", "%s %v", name, peers); err != nil {
		return err
	}
	return f.on(name, func(n *fakeNetwork) { n.peers = peers })
}

func (f *fake) SetMapping(name string, m addr.Mapping) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("map", "%s %v %v %v", name, m.MAC, m.IPs, m.VTEP); err != nil {
		return err
	}
	return f.on(name, func(n *fakeNetwork) { n.mappings[m.MAC] = m })
}

func (f *fake) RemoveMapping(name string, mac addr.MAC) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("unmap", "%s %v", name, mac); err != nil {
		return err
	}
	return f.on(name, func(n *fakeNetwork) { delete(n.mappings, mac) })
}

func (f *fake) Attach(name string, a vtep.Attachment) (vtep.Attached, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("attach", "%s %s %v", name, a.NetNS, a.Addresses); err != nil {
		return vtep.Attached{}, err
	}
	if a.Interface == "" {
		a.Interface = "eth0"
	}
	return attachedOf(a), f.on(name, func(n *fakeNetwork) { n.attached[a.ID] = a })
}

func attachedOf(a vtep.Attachment) vtep.Attached {
	return vtep.Attached{ID: a.ID, Name: a.Name, NetNS: a.NetNS, Interface: a.Interface, MAC: a.MAC, MTU: 1450, Published: a.Published}
}

func (f *fake) Detach(name, id string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("detach", "%s %s", name, id); err != nil {
		return err
	}
	return f.on(name, func(n *fakeNetwork) { delete(n.attached, id) })
}

func (f *fake) Publish(name, id string, ports []vtep.Published) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.call("publish", "%s %s %v", name, id, ports); err != nil {
		return err
	}
	return f.on(name, func(n *fakeNetwork) {
		a := n.attached[id]
		a.Published = ports
		n.attached[id] = a
	})
}

func (f *fake) Obstacles() []string { return nil }

func (f *fake) Attachments(name string) (out []vtep.Attached) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n := f.networks[name]; n != nil {
		for _, id := range slices.Sorted(maps.Keys(n.attached)) {
			out = append(out, attachedOf(n.attached[id]))
		}
	}
	return out
}

func (f *fake) Unclaimed(name string) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.left[name], f.call("unclaimed", "%s", name)
}

func (f *fake) RemoveOrphans(keep []addr.VNI) ([]addr.VNI, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.orphans = keep
	return nil, nil
}

func (f *fake) ListenDNS(string) (net.PacketConn, net.Listener, error) {
	return nil, nil, vtep.ErrNoDNS
}

func (f *fake) SetNode(n vtep.Node) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.traced {
		if err := f.call("node", "%v %v", n.Address, n.Candidates); err != nil {
			return err
		}
	}
	f.nodes[n.Address] = n
	return nil
}

func (f *fake) RemoveNode(a netip.Addr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.traced {
		_ = f.call("forget", "%v", a)
	}
	delete(f.nodes, a)
}

func (f *fake) SetProbeKeys(keys [][]byte, self netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.traced {
		if err := f.call("keys", "%d %v", len(keys), self); err != nil {
			return err
		}
	}
	f.keys, f.self = keys, self
	return nil
}

func (f *fake) Paths() []vtep.PathStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.paths
}

var errFake = errors.New("no such luck")

// world is a Follower of a Node in a cluster of its own, to which updates are given by hand.
type world struct {
	*Follower
	cp    *controlplane.Node
	file  string
	t     *testing.T
	v     *fake
	self  string
	index uint64
}

// plane returns a Node that has made a cluster, on a loopback address of its own.
func plane(t *testing.T) *controlplane.Node {
	cp, stop := newPlane(t)
	t.Cleanup(stop)
	return cp
}

// controlled is a control plane whose leader a test can hide.
type controlled struct {
	*controlplane.Node
	leaderless atomic.Bool
	open       controlplane.SealOpener
	probeKeys  [][]byte // nil: the real ones
}

func (c *controlled) ProbeKeys() ([][]byte, error) {
	if c.probeKeys != nil {
		return c.probeKeys, nil
	}
	return c.Node.ProbeKeys()
}

// Fresh ignores the caller's deadline, which can be as short as 200 ms: the test decides whether there is a leader, not
// the load of the machine.
func (c *controlled) Fresh(ctx context.Context) error {
	if c.leaderless.Load() {
		return context.DeadlineExceeded
	}
	patient, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel()
		}
	})()
	return c.Node.Fresh(patient)
}

func (c *controlled) OpenSealed(f controlplane.SealOpener) { c.open = f }

func (f *Follower) plane() *controlled { return f.cp.(*controlled) }

func (f *Follower) tidy(ctx context.Context) { f.agent.Resync(ctx, false) }

func newFollower(t *testing.T, cp *controlplane.Node, u Underlay, file string) *Follower {
	host, err := endpoint.ThisHost()
	if err != nil {
		t.Fatal(err)
	}
	return follow(&controlled{Node: cp}, u, host, file, slog.New(slog.DiscardHandler))
}

func tempFile(t *testing.T) string { return filepath.Join(t.TempDir(), "attachments.json") }

func newWorld(t *testing.T) *world {
	cp, v, file := plane(t), newFake(), tempFile(t)
	self, _ := cp.Self()
	return &world{Follower: newFollower(t, cp, v, file), cp: cp, file: file, t: t, v: v, self: self, index: 100}
}

// restarted returns the world of the next daemon, with an empty replica and the given index.
func (w *world) restarted(index uint64) *world {
	v := newFake()
	return &world{Follower: newFollower(w.t, w.cp, v, w.file), cp: w.cp, file: w.file, t: w.t, v: v, self: w.self, index: index}
}

func (w *world) records() []*endpoint.Record { return w.agent.Table.All() }

// tell delivers an update.
func (w *world) tell(reset bool, deltas ...*statev1.Delta) {
	w.index++
	w.agent.Update(controlplane.Update{Index: w.index, Reset: reset, Deltas: deltas})
}

func (w *world) calls(want ...string) {
	w.t.Helper()
	if got := w.v.took(); !slices.Equal(got, want) {
		w.t.Errorf("calls\n%q, want\n%q", got, want)
	}
}

func node(id string, addresses ...string) *statev1.Delta {
	return &statev1.Delta{Node: &statev1.Node{Id: id, Name: id, Addresses: addresses}}
}

func segment(id, name string, vni uint32) *statev1.Delta {
	return &statev1.Delta{Network: &statev1.Network{Id: id, Name: name, Vni: vni, Subnets: []string{"10.42.0.0/24"}, Gateways: []string{"10.42.0.1"}}}
}

func end(id, network, node string, last byte) *statev1.Delta {
	return &statev1.Delta{Endpoint: &statev1.Endpoint{
		Id: id, Network: network, Node: node, Mac: []byte{2, 0, 0, 0, 0, last}, Ips: []string{fmt.Sprintf("10.42.0.%d", last)},
	}}
}

func goneEnd(id string) *statev1.Delta { return &statev1.Delta{RemovedEndpoint: id} }
