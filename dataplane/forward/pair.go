package forward

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// Most packets are plain: well-formed, unicast, untagged, unfragmented TCP, UDP or ICMP echo, without IPv4 options or
// IPv6 extension headers. Their verdict depends on little more than source and destination. Leave and Arrive compute it,
// and the BPF programs of the fast path make the same checks. The verdict always matches what Egress and Ingress would do.
// All other packets must go through Egress or Ingress.

// Pair identifies the plain packets from one station to another by the fields that determine their verdict.
type Pair struct {
	Src, Dst addr.MAC
	From     netip.Addr // source IP address; not IPv4-mapped, and without a zone
}

// Fate is the verdict for the plain packets of a Pair. It is valid until the network, its tables or the VTEPs change.
// See Tables.OnChange, Network.Changed, fdb.Table.ChangedMAC and fdb.Neighbors.ChangedIP.
type Fate struct {
	Net      *Network
	VTEP     fdb.VTEPID // the remote station's VTEP: Dst's on egress, Src's on ingress
	MaxFrame int        // longest frame that passes unchanged, in bytes with the Ethernet header
	MSS      mtu.MSS    // largest MSS that needs no clamping
}

// Leave returns the Egress verdict for p's plain packets from n's TAP. True means that they are sent unchanged to one
// VTEP, provided that:
//
//   - the frame is at most MaxFrame bytes long;
//   - a SYN has no MSS option above MSS;
//   - a UDP datagram is not for the VXLAN port or a DHCP client port (68, 546).
//
// Partial checksums must still be completed. False means that Egress must process each packet.
//
// It takes no lock and may be called from any goroutine.
func (t *Tables) Leave(n *Network, p Pair) (Fate, bool) {
	if !p.plain() || n.Sealed {
		return Fate{}, false
	}
	if n.Isolate && (p.Src == n.GatewayMAC || !n.registered(p, fdb.Local)) {
		return Fate{}, false
	}
	id, ok := n.FDB.Lookup(p.Dst)
	if !ok || id == fdb.Local {
		return Fate{}, false
	}
	// Load the view after the lookup, so that it contains the VTEP.
	room := t.view.Load().vteps[id].MaxFrame
	if room <= header.EthernetLen {
		return Fate{}, false
	}
	return Fate{Net: n, VTEP: id, MaxFrame: room, MSS: p.maxMSS(n, room)}, true
}

// Arrive returns the Ingress verdict for p's plain packets with this VNI and outer source. True means that they go
// unchanged to Fate.Net's TAP, under the conditions listed for Leave. Their checksum must also be valid, and the outer
// ECN field must not alter the inner one (RFC 6040, figure 4). False means that Ingress must process each packet, for
// example to learn its source.
//
// It takes no lock, may be called from any goroutine, and learns nothing.
func (t *Tables) Arrive(vni addr.VNI, outer netip.Addr, p Pair) (Fate, bool) {
	if !p.plain() {
		return Fate{}, false
	}
	v := t.view.Load()
	n := v.networks[vni]
	if n == nil || n.Sealed {
		return Fate{}, false
	}
	id, ok := v.byAddr[outer]
	if !ok || !n.isMember(id) || !n.arrives(p, id) {
		return Fate{}, false
	}
	// A longer TCP segment may be a superframe from a kernel peer on this machine.
	overlay := int(n.MTU())
	if overlay <= 0 {
		return Fate{}, false
	}
	return Fate{Net: n, VTEP: id, MaxFrame: overlay + header.EthernetLen, MSS: p.maxMSS(n, v.vteps[id].MaxFrame)}, true
}

// plain reports whether p's addresses are valid for unicast traffic.
func (p *Pair) plain() bool {
	return !p.Src.IsMulticast() && !p.Src.IsZero() && !p.Dst.IsMulticast() &&
		p.From.IsValid() && !p.From.Is4In6() && !p.From.IsUnspecified() && !p.From.IsMulticast() && !p.From.IsLoopback()
}

// registered is the per-pair equivalent of verify.
func (n *Network) registered(p Pair, from fdb.VTEPID) bool {
	at, ok := n.FDB.LookupStatic(p.Src)
	return ok && at == from && n.owns(p.Src, p.From)
}

// arrives is the per-pair equivalent of accept and source. It does not learn: on a learning network, the source must
// already be in the FDB.
func (n *Network) arrives(p Pair, from fdb.VTEPID) bool {
	if n.Isolate {
		at, ok := n.FDB.LookupStatic(p.Dst)
		return ok && at == fdb.Local && n.registered(p, from)
	}
	if p.Src == n.LocalMAC {
		return false
	}
	at, ok := n.FDB.Lookup(p.Src)
	return ok && at == from || !ok && !n.Learning
}

// maxMSS returns the MSS limit for p on a path that carries frames of up to room bytes.
func (p *Pair) maxMSS(n *Network, room int) mtu.MSS {
	plain := frame.Parsed{L3: frame.IPv4, L3Off: header.EthernetLen}
	if p.From.Is6() {
		plain.L3 = frame.IPv6
	}
	return n.maxMSS(&plain, room)
}

// CountLeft counts frames and bytes that the fast path sent under a verdict from Leave.
func (t *Tables) CountLeft(f *Fate, frames, bytes int) {
	f.Net.Counters.TAPIn.Add(frames, bytes)
	f.Net.Counters.UnderlayOut.Add(frames, bytes)
	share := t.view.Load().vteps[f.VTEP].share(0)
	share.sent.Add(frames, bytes)
	share.unicast.Add(uint64(frames))
}

// CountArrived counts frames and bytes of p that the fast path delivered under a verdict from Arrive. now is when the
// last one arrived, in nanoseconds on the clock passed to Ingress.Process. It refreshes the VTEP's last-heard time and
// the source's FDB entry, but does not restore an entry that has moved or expired. It does nothing if frames is 0.
func (t *Tables) CountArrived(f *Fate, p Pair, frames, bytes int, now int64) {
	if frames <= 0 {
		return
	}
	f.Net.Counters.UnderlayIn.Add(frames, bytes)
	f.Net.Counters.TAPOut.Add(frames, bytes)
	share := t.view.Load().vteps[f.VTEP].share(0)
	if share.heard.Load() < now {
		share.heard.Store(now)
	}
	share.noteUnicast(now)
	if f.Net.Learning {
		f.Net.FDB.Refresh(p.Src, f.VTEP, uint32(now/1e9))
	}
}
