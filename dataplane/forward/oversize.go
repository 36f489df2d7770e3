package forward

import (
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/icmperr"
)

// Each host derives a network's MTU from its own paths, so a peer may send more than this host's bridge carries. A bridge drops
// such a frame without a word. Ingress therefore applies the remedies of repair.go to it: superSize splits TCP, and this file
// fragments IPv4 or reports the MTU.

// ICMPError is an ICMP error for a remote station, in the name of a local one. The caller passes it to an Egress of the network.
type ICMPError struct {
	Net   *Network
	Frame frame.Frame
}

// tooLargeForBridge reports whether the bridge of n would drop the current frame f. size is its GSO size, or 0.
func (in *Ingress) tooLargeForBridge(n *Network, f []byte, size int) bool {
	if !n.Bridged || n.MTU() == 0 {
		return false
	}
	most := header.EthernetLen + header.VLANLen + int(n.MTU()) // the kernel leaves room for a tag
	if size == 0 {
		return len(f) > most
	}
	// A bridge passes every GSO packet, and superSize has made the segments of TCP fit.
	splitsUDP := in.p.Proto == header.ProtoUDP && !n.TAP.Super.UDP
	return splitsUDP && !fits(&in.p, size, most)
}

// shrink delivers the frame in datagram b in fragments, or drops it and reports the MTU. frames counts its wire frames.
func (in *Ingress) shrink(o *sink, b []byte, size, frames int, sum gso.Checksum) {
	f, p := b[header.VXLANLen:], &in.p
	if p.L3 != frame.IPv4 && p.L3 != frame.IPv6 {
		in.drop(o.net, ExceedsPathMTU, frames, b)
		return
	}
	packets := in.wirePackets(f, size, sum)
	if packets == nil {
		in.drop(o.net, GSOUnsupported, frames, b)
		return
	}
	if p.L3 == frame.IPv6 || header.IPv4(f[p.L3Off:]).DontFragment() {
		in.drop(o.net, ExceedsPathMTU, frames, b)
		in.reportMTU(o.net, f, packets[0], packets[1])
		return
	}
	part := gso.FragmentSize(header.IPv4(f[p.L3Off:]), int(o.net.MTU()))
	first, mark := len(in.cut), in.arena.Mark()
	pieces := in.cut
	for i := 0; i < len(packets) && pieces != nil; i += 2 {
		pieces = gso.Fragment(pieces, in.arena, nil, packets[i], packets[i+1], int(p.L3Off), part)
	}
	if pieces == nil {
		in.arena.Release(mark)
		in.drop(o.net, ExceedsPathMTU, frames, b)
		return
	}
	in.cut = pieces
	o.gro.AddCut(pieces[first:])
	o.net.Counters.Fragmented.Add(uint64(frames))
	o.net.Counters.Created.Add(uint64(len(pieces[first:])/2 - frames))
}

// wirePackets returns a head and a body for each wire frame of the current IP frame f, with complete checksums. It returns nil if the
// arena is full.
func (in *Ingress) wirePackets(f []byte, size int, sum gso.Checksum) [][]byte {
	p, first := &in.p, len(in.cut)
	if size != 0 {
		cut := gso.Split(in.cut, in.arena, nil, f, p, size)
		if cut == nil {
			return nil
		}
		in.cut = cut
		return in.cut[first:]
	}
	if sum == gso.Partial {
		gso.CompleteTransport(f, p)
	}
	head := int(p.L3Off) + header.IPv6Len
	if p.L3 == frame.IPv4 {
		head = int(p.L3Off) + header.IPv4(f[p.L3Off:]).HeaderLen()
	}
	in.cut = append(in.cut, f[:head], f[head:p.End])
	return in.cut[first:]
}

// reportMTU adds the ICMP error for the current frame f, whose first packet is head and body.
func (in *Ingress) reportMTU(n *Network, f, head, body []byte) {
	// The frame may have been flooded. An error from another host's station would move that station here.
	at, known := n.FDB.Lookup(header.Ethernet(f).Dst())
	if !known || at != fdb.Local || !icmperr.Answerable(f, &in.p) {
		return
	}
	if n.errors.take(in.now, 1, errorInterval, errorDepth) == 0 {
		n.Counters.ICMPLimited.Add(1)
		return
	}
	buf := make([]byte, frame.Headroom+icmperr.MaxLen) // not from the arena, which the Egress resets
	answer := icmperr.Write(buf[frame.Headroom:], head, body, &in.p, n.MTU())
	in.ICMPErrors = append(in.ICMPErrors, ICMPError{n, frame.Frame{Buf: buf[:frame.Headroom+len(answer)]}})
	n.Counters.ICMPSent.Add(1)
}
