package vtep

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/fdstore"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/routed"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/stations"
	"github.com/overlayd/overlayd/vtep/tap"
)

const (
	// maxLearned limits the learned MAC addresses of a network to about 2 MB, so MAC flooding cannot exhaust memory.
	maxLearned = 65536
	// queueLength is the length of each TAP queue in frames. One burst from a fast sender overruns the default of 500.
	queueLength = 4096
	// lanes is the number of queues per TAP, and of sockets per underlay address, that a worker reads round-robin. A
	// flow waits behind the flows in its own lane, and for at most one batch per lane of each other network.
	lanes = 8
	// manyQueues is the number of networks that get a multiqueue TAP. Such a TAP costs a descriptor per queue and 0.4
	// MB more kernel memory, because the kernel allocates 256 queues. Further networks get one queue, read by one
	// worker.
	manyQueues = 64
	// sandboxTAP is the name of the TAP in a sandbox, where it cannot collide with other programs' devices.
	sandboxTAP = "tap0"
	// floodRate is the default limit of replicated frames per second in a network with a sandbox. ARP and ND, which
	// make up most BUM traffic, are answered from the table and do not count.
	floodRate = 1000
)

// openedTAP is an open TAP and its assignment to workers.
type openedTAP struct {
	*tap.Device
	writing []sync.Mutex // serialises the writers of each queue
	first   int          // the worker that reads the first queue; the next one reads the second
}

// network is one VNI of this host: its TAP and its forwarding state.
type network struct {
	cfg      Network // as it was added, without Mappings; Peers is not kept up to date
	fwd      *forward.Network
	tap      atomic.Pointer[openedTAP] // nil while there is no TAP
	single   bool                      // the TAP has one queue
	lost     atomic.Bool               // another program deleted the TAP
	refused  sync.Once                 // logs the first frame that the TAP rejects
	stations stations.Table
	repairs  atomic.Uint64
	fast     *hooks.Network

	sandbox      *sandbox.Sandbox // nil: the TAP is an interface of the host
	guarded      ruleDrops        // drops by the port guard rules
	routedDrops  ruleDrops        // drops by the host's rules for a routed network
	routed       atomic.Pointer[routed.Host]
	bridgedDrops ruleDrops   // the same for the gateway interface
	dirty        atomic.Bool // the TAP or its programs need a check

	// Guarded by VTEP.change.
	floodRate int             // as in the last spec
	wanted    map[string]bool // IDs of the interfaces that the last spec has named
	checked   time.Time       // time of the last check
	gso       int             // gso_max_size of its interfaces; 0 = not set
	mtuCap    mtu.OverlayMTU  // MTU of an adopted sandbox, the limit until capEnds; 0 = none
	capEnds   time.Time
	retry     loop.Backoff // backoff after a failed TAP repair

	// As v.networks: guarded by VTEP.mu, and written with VTEP.change held.
	peers   []netip.Addr
	members []fdb.VTEPID
}

// newNetwork creates a network with empty tables. others is the number of existing networks.
func (v *VTEP) newNetwork(c Network, others int) *network {
	n := &network{single: others >= manyQueues, floodRate: c.FloodRate, retry: loop.Backoff{Min: reconcileEvery, Max: checkEvery}}
	if c.Sandbox && c.FloodRate == 0 {
		c.FloodRate = v.cfg.FloodRate
	}
	c.Mappings = nil
	c.setDefaults()
	n.cfg = c
	n.fwd = &forward.Network{
		Name: c.Name, VNI: c.VNI, LocalMAC: stationMAC(c.VNI, v.endpoints[0].Local, machineID()),
		Learning: c.Learning, Isolate: c.Isolate, AllowNested: c.AllowNested, Sealed: c.Sealed, Subnets: c.Subnets,
		FDB:       fdb.NewTable(maxLearned),
		Neighbors: fdb.NewNeighbors(),
		Counters:  new(forward.Counters),
		Limit:     forward.NewLimiter(c.FloodRate, c.FloodBurst),
	}
	if len(c.Gateways) > 0 || c.Sandbox && v.features.on(FeatureDNS) { // before the fast path's goroutine can read it
		n.fwd.GatewayMAC = gatewayMAC(c.VNI)
	}
	fast := v.fast
	if c.Userspace {
		fast = nil
	}
	n.fast = v.hooks.NewNetwork(c.Name, c.VNI, fast.NewNetwork(n.fwd, addressesOf(c.Addresses)))
	n.fwd.SetMSS(c.MSS)
	return n
}

// openNetwork opens the sandbox and the TAP of a new network. at is the prefix of its fields in errors.
func (v *VTEP) openNetwork(n *network, at string) (err error) {
	if c := &n.cfg; c.Sandbox {
		n.sandbox, err = v.sandboxes.Open(sandbox.Config{
			Network: c.Name, VNI: c.VNI, TAP: c.Device, TxQueueLen: queueLength, Isolate: c.Isolate, GatewayMAC: gatewayMAC(c.VNI), Gateways: c.Gateways,
			Changed: n.fast.PortChanged,
		})
		if err != nil {
			return &HostError{at + "sandbox", err}
		}
		if c.MTU == 0 {
			n.mtuCap = n.sandbox.LeftMTU
		}
	}
	if err := v.createTAP(n); err != nil {
		return &HostError{at + "device", err}
	}
	o := n.tap.Load().Offload
	n.fwd.TAP = forward.Offload{Checksum: o.Checksum, Super: gro.Kinds{TCP: o.TSO, UDP: o.USO}}
	return nil
}

// closeNetwork undoes openNetwork. The sandbox stays for the next process, unless remove is set.
func (v *VTEP) closeNetwork(n *network, remove bool) error {
	why := hooks.Stopping
	if remove {
		why = hooks.Removed
	} else if v.cfg.Store.Restarting() {
		why = hooks.Restarting
	}
	err := errors.Join(n.routed.Swap(nil).Close(remove), n.fast.Close(why))
	if p := n.tap.Swap(nil); p != nil { // no worker uses it
		err = errors.Join(err, p.Close())
	}
	v.queues.release(n.tapKey())
	switch {
	case n.sandbox == nil:
		return err
	case remove:
		return errors.Join(err, n.sandbox.Remove())
	}
	return errors.Join(err, n.sandbox.Close())
}

// in calls f in the TAP's network namespace.
func (n *network) in(f func() error) error {
	if n.sandbox == nil {
		return f()
	}
	return n.sandbox.Do(f)
}

// createTAP takes over the TAP of the previous process, or creates one, which is not up yet.
func (v *VTEP) createTAP(n *network) error {
	return n.in(func() error {
		slot, first := v.tapSlot(n), 0
		if queues := slot.Len(); queues > 0 { // the networks may come in another order than before the restart
			n.single = queues == 1
		}
		all := v.cfg.Queues * v.lanes()
		queues := all
		if n.single || !v.features.on(FeatureTAPMultiqueue) {
			queues = 1
		}
		if queues = v.queues.take(n.tapKey(), slot.Len(), queues); queues < all {
			first = int(n.cfg.VNI) % v.cfg.Queues // spreads the networks over the workers
		}
		dev, err := v.openTAP(n, queues, first, slot)
		if err != nil {
			return err
		}
		if !dev.Inherited {
			if err := errors.Join(link.SetMAC(n.cfg.Device, n.fwd.LocalMAC), link.SetNoQueue(n.cfg.Device)); err != nil {
				return errors.Join(err, dev.Close())
			}
			if n.sandbox != nil {
				n.fast.PrepareTAP(n.cfg.Device)
			}
			dev.Store()
		}
		n.tap.Store(&openedTAP{Device: dev, writing: make([]sync.Mutex, len(dev.Queues)), first: first})
		return nil
	})
}

// hookTAP puts a new TAP on the fast path. With later set, reconcile attaches the programs.
func (n *network) hookTAP(later bool) {
	n.fast.SetTAP(hooks.TAP{Device: n.cfg.Device, Sandbox: n.sandbox, USO: n.tap.Load().Offload.USO}, later)
}

func (v *VTEP) openTAP(n *network, queues, first int, slot fdstore.Slot) (*tap.Device, error) {
	name := n.cfg.Device
	t := tap.Config{
		Name:    name,
		Slot:    slot,
		Queues:  queues,
		Readers: v.cfg.Queues,
		Memory:  slices.Concat(v.memory[first:], v.memory[:first]),
		VNet:    v.features.on(FeatureTAPVNet),
		TSO:     v.features.on(FeatureTAPTSO),
		USO:     v.features.on(FeatureTAPUSO),
	}
	dev, err := tap.Open(t)
	if err != nil && t.VNet && !isTaken(err) && !errors.Is(err, tap.ErrNoDevice) && !errors.Is(err, unix.EPERM) {
		// A kernel that rejects the virtio-net header may still support a plain TAP.
		t.VNet = false
		refused := err
		if dev, err = tap.Open(t); err == nil {
			v.features.missing(FeatureTAPVNet, refused)
		}
	}
	if isTaken(err) {
		if owner := link.DeviceOwner(name); owner != "" {
			err = fmt.Errorf("%w (%s): remove it, or choose another device", err, owner)
		}
	}
	if err != nil {
		return nil, err
	}
	v.features.missing(FeatureTAPTSO, dev.Missing["tso"])
	v.features.missing(FeatureTAPUSO, dev.Missing["uso"])
	v.features.missing(FeatureTAPMultiqueue, dev.Missing["multiqueue"])
	v.features.missing(FeatureFairQueues, dev.Missing["steering"])
	return dev, nil
}

// lanes returns how many queues and sockets a worker reads of each kind.
func (v *VTEP) lanes() int {
	if v.features.on(FeatureFairQueues) {
		return max(1, min(lanes, tap.MaxQueues/v.cfg.Queues))
	}
	return 1
}

// isTaken reports whether err means that there is an interface of this name.
func isTaken(err error) bool { return errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EEXIST) }

// fillTables gives a new network its peers, the stations behind them, and the addresses of its bridge.
func (v *VTEP) fillTables(n *network, mappings []addr.Mapping) error {
	v.setPeers(n, n.cfg.Peers)
	byMAC := map[addr.MAC][]netip.Addr{}
	for _, m := range mappings {
		id, ok := v.tables.Lookup(m.VTEP)
		if !ok {
			return fmt.Errorf("endpoint %v: %v is not a peer", m.MAC, m.VTEP)
		}
		byMAC[m.MAC] = append(byMAC[m.MAC], m.IPs...)
		n.stations.Set(n.fwd, m.MAC, id, byMAC[m.MAC], m.Permit)
	}
	own := slices.Clone(n.cfg.Gateways)
	if n.sandbox != nil && v.features.on(FeatureDNS) {
		own = append(own, sandbox.Resolvers()...)
	}
	if len(own) > 0 {
		n.stations.Set(n.fwd, n.fwd.GatewayMAC, fdb.Local, own, addr.Permit{})
	}
	return nil
}

// stationMAC returns the MAC of this host's TAP in network vni. It is stable across restarts, so ARP caches stay valid,
// and differs between hosts. It hashes both inputs, because hosts behind different NATs may share an underlay address,
// and network namespaces share a machine ID. The MAC is locally administered (IEEE 802, 8.2).
func stationMAC(vni addr.VNI, local netip.Addr, machine []byte) addr.MAC {
	h := fnv.New64a()
	_ = binary.Write(h, binary.BigEndian, vni) // writing to a hash cannot fail
	_, _ = h.Write(local.AsSlice())
	_, _ = h.Write(machine)
	mac := addr.MACFromUint64(h.Sum64())
	mac[0] = mac[0]&^1 | 2
	return mac
}

// gatewayMAC returns the gateway MAC of network vni. It is the same on every host, so a migrated container's neighbour
// entry stays valid. It is locally administered (IEEE 802, 8.2).
func gatewayMAC(vni addr.VNI) addr.MAC {
	return addr.MAC{2, 'o', 'v', byte(vni >> 16), byte(vni >> 8), byte(vni)}
}

// machineID returns the contents of /etc/machine-id.
var machineID = sync.OnceValue(func() []byte {
	// Hosts without systemd or D-Bus lack the file. stationMAC then relies on the address.
	id, _ := os.ReadFile("/etc/machine-id")
	return id
})

// up assigns the TAP's addresses and sets it up, or adds it to the bridge of its sandbox. at is the prefix of the
// network's fields in errors.
func (v *VTEP) up(n *network, at string) error {
	if n.sandbox != nil {
		if err := n.sandbox.Start(n.fwd.MTU(), n.gso); err != nil {
			return &HostError{at + "sandbox", err}
		}
		return nil
	}
	if err := link.SetTxQueueLen(n.cfg.Device, queueLength); err != nil {
		return &HostError{at + "device", err}
	}
	if err := n.assignAddresses(at, n.fwd.MTU()); err != nil {
		return err
	}
	if err := link.SetUp(n.cfg.Device); err != nil {
		return &HostError{at + "device", err}
	}
	return nil
}

// assignAddresses assigns the TAP's addresses. It skips IPv6 addresses if the MTU m is too small for IPv6, because the
// kernel would reject them. applyMTU adds them when the MTU grows.
func (n *network) assignAddresses(at string, m mtu.OverlayMTU) error {
	for i, p := range n.cfg.Addresses {
		if p.Addr().Is6() && !m.CarriesIPv6() {
			continue
		}
		if err := link.AddAddress(n.cfg.Device, p); err != nil {
			return &HostError{fmt.Sprintf("%saddress[%d]", at, i), err}
		}
	}
	return nil
}
