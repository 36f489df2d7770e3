package forward

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// Network is the forwarding state of one VNI. Its exported fields must not change after AddNetwork. The tables that
// they point to may change at any time.
type Network struct {
	Name        string
	VNI         addr.VNI
	Learning    bool           // learn MAC to VTEP from received frames
	Isolate     bool           // enforce anti-spoofing and disable learning; see isolate.go
	AllowNested bool           // let VXLAN inside VXLAN pass
	Sealed      bool           // encrypt datagrams and reject unencrypted ones; see sealed.go
	Bridged     bool           // the TAP leads to a bridge whose ports have the network's MTU; see oversize.go
	TAP         Offload        // the TAP's offloads
	LocalMAC    addr.MAC       // the TAP's MAC; rejected as a source from the underlay
	GatewayMAC  addr.MAC       // isolated networks: the MAC of every host's local gateway, or zero
	Subnets     []netip.Prefix // isolated networks: source addresses that a router permit does not cover
	FDB         *fdb.Table
	Neighbors   *fdb.Neighbors
	Counters    *Counters
	Limit       *Limiter // limits flooding from the TAP; nil means unlimited

	// Changed, if not nil, is called synchronously after SetMembers, SetMTU, SetMSS or SetPermit changes a value.
	Changed func()

	members atomic.Pointer[members]
	mtu     atomic.Int64 // overlay MTU of the TAP
	mss     atomic.Int64 // configured MSS limit; 0 follows the path MTU
	permits atomic.Pointer[permits]
	errors  bucket // rate limit for ICMP errors
}

// Each network sends at most 1,000 ICMP errors per second, with a burst of 100. A station needs only one per
// destination (RFC 1812, section 4.3.2.8; RFC 4443, section 2.4(f)).
const (
	errorInterval = int64(1e9 / 1000)
	errorDepth    = 100 * errorInterval
)

// Offload lists the offloads that a TAP supports on writes.
type Offload struct {
	Checksum bool      // accepts partial checksums
	Super    gro.Kinds // accepts these kinds of superframe
}

// members is a network's flood list and its set of allowed senders.
type members struct {
	list []fdb.VTEPID
	has  []bool // indexed by VTEPID
}

// SetMembers sets the VTEPs that belong to n. Broadcast, unknown unicast and multicast frames go to each of them, and
// frames from other VTEPs are dropped. fdb.Local is ignored.
func (n *Network) SetMembers(ids []fdb.VTEPID) {
	m := &members{list: slices.DeleteFunc(slices.Clone(ids), func(id fdb.VTEPID) bool { return id == fdb.Local })}
	for _, id := range m.list {
		if int(id) >= len(m.has) {
			m.has = append(m.has, make([]bool, int(id)+1-len(m.has))...)
		}
		m.has[id] = true
	}
	if was := n.members.Swap(m); was == nil || !slices.Equal(was.list, m.list) {
		n.changed()
	}
}

func (n *Network) changed() {
	if n.Changed != nil {
		n.Changed()
	}
}

// Members returns a copy of the member list.
func (n *Network) Members() []fdb.VTEPID { return slices.Clone(n.flood()) }

func (n *Network) flood() []fdb.VTEPID {
	if m := n.members.Load(); m != nil {
		return m.list
	}
	return nil
}

func (n *Network) isMember(id fdb.VTEPID) bool {
	m := n.members.Load()
	return m != nil && int(id) < len(m.has) && m.has[id]
}

// SetMTU publishes the overlay MTU: the inner IP MTU of n's TAP.
func (n *Network) SetMTU(m mtu.OverlayMTU) {
	if n.mtu.Swap(int64(m)) != int64(m) {
		n.changed()
	}
}

// MTU returns the overlay MTU.
func (n *Network) MTU() mtu.OverlayMTU { return mtu.OverlayMTU(n.mtu.Load()) }

// SetMSS sets an upper limit for the MSS of every SYN, or removes it if m is 0. A smaller path MTU still lowers the MSS
// further.
func (n *Network) SetMSS(m mtu.MSS) {
	if n.mss.Swap(int64(m)) != int64(m) {
		n.changed()
	}
}

// MSS returns the configured MSS limit, or 0.
func (n *Network) MSS() mtu.MSS { return mtu.MSS(n.mss.Load()) }
