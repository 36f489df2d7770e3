package vtep

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/mtu"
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
	writing []workerLock // serialises the writers of each queue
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
	log      *slog.Logger
	wake     loop.Signal // wakes the reconciler

	sandbox      *sandbox.Sandbox // nil: the TAP is an interface of the host
	guarded      ruleDrops        // drops by the port guard rules
	routedDrops  ruleDrops        // drops by the host's rules for a routed network
	routed       atomic.Pointer[routed.Host]
	bridgedDrops ruleDrops   // the same for the gateway interface
	policyDrops  ruleDrops   // the same for network policy
	dirty        atomic.Bool // the TAP or its programs need a check

	// Guarded by VTEP.change.
	floodRate int             // as in the last spec
	wanted    map[string]bool // IDs of the interfaces that the last spec has named
	checked   time.Time       // time of the last check
	gso       int             // gso_max_size of its interfaces; 0 = not set
	mtuCap    mtu.OverlayMTU  // MTU of an adopted sandbox, the limit until capEnds; 0 = none
	capEnds   time.Time
	retry     loop.Backoff // backoff after a failed TAP repair

	// Guarded by networkList.mu, and written with VTEP.change held.
	peers   []netip.Addr
	members []fdb.VTEPID
}

// in calls f in the TAP's network namespace.
func (n *network) in(f func() error) error {
	if n.sandbox == nil {
		return f()
	}
	return n.sandbox.Do(f)
}

// hookTAP puts a new TAP on the fast path. With later set, reconcile attaches the programs.
func (n *network) hookTAP(later bool) {
	n.fast.SetTAP(hooks.TAP{Device: n.cfg.Device, Sandbox: n.sandbox, USO: n.tap.Load().Offload.USO}, later)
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
func (n *network) up(at string) error {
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
// kernel would reject them. mtus.apply adds them when the MTU grows.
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

// markDirty requests a check of a network's TAP. It never blocks.
func (n *network) markDirty() {
	n.dirty.Store(true)
	n.wake.Notify()
}
