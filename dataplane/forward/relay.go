package forward

import (
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
)

// A relay forwards datagrams between two nodes that have no direct path. It identifies the sender as it does for its own frames, names
// that node in the header, and does not look at the rest. The destination then checks the frame as if it had come from that node.

// SetRelaying says whether this host forwards datagrams between other nodes.
func (t *Tables) SetRelaying(relaying bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := *t.view.Load()
	if next.relaying != relaying {
		next.relaying = relaying
		t.publish(&next)
	}
}

// Relayed returns how many datagrams this host has forwarded between other nodes, and their bytes.
func (t *Tables) Relayed() (datagrams, bytes uint64) {
	return t.relayed.Frames.Load(), t.relayed.Bytes.Load()
}

// node returns the ID of the node with this name.
func (v *view) node(name netip.Addr) (fdb.VTEPID, bool) {
	id, known := v.byAddr[name]
	return id, known && v.vteps[id].Name == name && v.vteps[id].Node
}

// relayHeader handles a datagram that begins with a header.Relay.
func (in *Ingress) relayHeader(b []byte) {
	switch {
	case in.relay.IsValid() || in.reassembled: // a datagram passes one relay, and is split before that
		in.dropOuter(VXLANBadFlags, 1, b)
	case header.Relay(b).Forwarded():
		in.fromRelay(b)
	default:
		in.toRelay(b)
	}
}

// fromRelay processes the datagram behind the header of b as one of the node that the relay names.
func (in *Ingress) fromRelay(b []byte) {
	if !in.known || !in.view.vteps[in.vtep].Relay {
		in.dropRelayed(RelayRefused, b)
		return
	}
	relay, from, source := in.vtep, in.from, header.Relay(b).Node()
	if in.relayed.source != source { // one node's datagram must not continue another node's flow
		in.relayed = relayedTrain{source: source}
	}
	in.relay, in.from = in.view.vteps[relay].Name, source
	in.vtep, in.known = in.view.node(source)
	if in.known {
		in.view.vteps[in.vtep].share(in.opt.Worker).heard.Store(in.now)
	}
	in.trainSink, in.trainHeader = in.relayed.sink, in.relayed.header
	if inner := b[header.RelayLen:]; !in.continueTrain(inner) {
		in.datagram(inner, 0)
	}
	in.relayed.sink, in.relayed.header = in.trainSink, in.trainHeader
	in.relay, in.from, in.vtep, in.known, in.trainSink = netip.Addr{}, from, relay, true, nil
}

// relayedTrain is Ingress.trainSink and Ingress.trainHeader for the relayed datagrams of one node.
type relayedTrain struct {
	source netip.Addr
	sink   *sink
	header uint64
}

// toRelay adds b to Relays, if this host is a relay and both ends are nodes.
func (in *Ingress) toRelay(b []byte) {
	to, toNode := in.view.node(header.Relay(b).Node())
	fromNode := in.known && in.view.vteps[in.vtep].Node
	if !in.view.relaying || !fromNode || !toNode || to == in.vtep {
		in.dropRelayed(RelayRefused, b)
		return
	}
	if in.view.vteps[to].Relayed {
		in.dropRelayed(RelayNoPath, b)
		return
	}
	tos := in.tos & header.ECNCE
	if in.congested && !carriesProbe(b) {
		in.congested = false
		if tos == header.ECNNotECT {
			in.dropOuter(QueueDelay, 1, b)
			return
		}
		tos = header.ECNCE // the destination copies it inward
	}
	header.Relay(b).EncodeFrom(in.view.vteps[in.vtep].Name)
	s := Send{VTEP: to, Bucket: int(in.outer.Port()), TOS: tos, Size: len(b), PerDatagram: 1, Frames: 1, Bytes: len(b), Relayed: true}
	// Probes go alone. One that is too long for the next hop must not take other datagrams with it.
	s.closed = carriesProbe(b)
	if s.closed {
		in.view.vteps[in.vtep].share(in.opt.Worker).probedThrough.Store(in.now)
	}
	in.RelayPieces = append(in.RelayPieces, b)
	if n := len(in.Relays); n > 0 && !s.closed && in.Relays[n-1].join(&s, in.opt.MaxSegments, 0) {
		in.Relays[n-1].End++
		return
	}
	s.First, s.End, s.total = len(in.RelayPieces)-1, len(in.RelayPieces), s.Size
	in.Relays = append(in.Relays, s)
}

// carriesProbe reports whether a path probe follows the header.Relay of b.
func carriesProbe(b []byte) bool {
	return probe.Is(b[header.RelayLen:]) || probe.IsFrame(b[header.RelayLen:])
}

// usesRelay reports whether the frames that this host relays to v count as unicast. An encrypted frame hides its address. But only unicast
// makes the two ends probe their path, and those probes pass this host too.
func (v VTEP) usesRelay(now int64) bool {
	const lasts = 15 * time.Second // exceeds the time in which a failed hop is replaced
	for i := range v.shares {
		if at := v.shares[i].probedThrough.Load(); at != 0 && now-at < int64(lasts) {
			return true
		}
	}
	return false
}

// dropRelayed counts a relayed frame. A probe is none: its sender tries paths and sizes that may fail, and reports the result.
func (in *Ingress) dropRelayed(reason DropReason, b []byte) {
	if !carriesProbe(b) {
		in.dropOuter(reason, 1, b)
	}
}

// ReportRelayed counts the outcome for some datagrams of a send in Relays. NotDropped means that the kernel accepted them.
func (in *Ingress) ReportRelayed(s *Send, datagrams int, outcome DropReason) {
	first := in.RelayPieces[s.First]
	if carriesProbe(first) {
		return
	}
	to := &in.view.vteps[s.VTEP]
	if to.usesRelay(in.now) {
		to.share(in.opt.Worker).unicast.Add(uint64(datagrams)) // so the next hop is probed as a path in use
	}
	if outcome == NotDropped {
		in.tables.relayed.Add(datagrams, s.Bytes*datagrams/s.Frames)
		return
	}
	if outcome == SendUnreachable {
		outcome = RelayNoPath
	}
	in.drops.Add(outcome, datagrams, in.now)
	in.samples.Add(Sample{Time: in.now, Reason: outcome, Egress: true, Outer: true, Peer: to.Name}, first)
}
