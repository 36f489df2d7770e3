package pathmtu

import (
	"errors"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
)

// Rate and burst limits for acknowledgements, sized for a thousand nodes that start together. An acknowledgement is
// never larger than its probe, so it cannot amplify traffic. Half of the burst is reserved for known peers. Unknown
// addresses are answered too, because their node may have just joined.
const (
	acksPerSecond = 4096
	acksAtOnce    = 4096
	acksForPeers  = acksAtOnce / 2
)

// maxObserved limits the observed, unconfigured addresses per peer.
const (
	maxObserved    = 2
	trialLasts     = 10 * time.Second // after this, an unanswered address may be replaced
	observedLasts  = time.Minute
	mistakenLasts  = time.Minute
	minQuotedVXLAN = header.VXLANLen
)

// bucket is a token bucket.
type bucket struct {
	tokens float64
	filled time.Time
}

// take takes one token, unless that would leave less than reserve.
func (b *bucket) take(now time.Time, rate, size, reserve float64) bool {
	if b.filled.IsZero() {
		b.tokens = size
	} else {
		b.tokens = min(size, b.tokens+now.Sub(b.filled).Seconds()*rate)
	}
	b.filled = now
	if b.tokens < 1+reserve {
		return false
	}
	b.tokens--
	return true
}

func (e *engine) ignore(why Ignore) { e.counters.Ignored[why]++ }

// received is an authentic message.
type received struct {
	probe.Message
	local   netip.Addr
	from    Source
	size    int          // of the outer IP packet
	payload int          // bytes of the UDP payload, without a relay's header
	known   []*candidate // those by whose path it has come
}

// receive handles a message from the underlay.
func (e *engine) receive(a *arrival) {
	now, named := a.at, a.from.named()
	if e.host.keys.Public() && len(e.peers.byRemote[a.from.Addr]) == 0 || named && !e.host.extended() {
		e.ignore(IgnoreStranger) // not worth parsing
		return
	}
	m, err := e.host.keys.Parse(a.payload)
	switch {
	case errors.Is(err, probe.ErrUnknownKey):
		e.ignore(IgnoreUnknownKey)
		return
	case errors.Is(err, probe.ErrBadTag):
		e.ignore(IgnoreBadTag)
		return
	case err != nil || !a.local.IsValid() && !a.from.TLS || !a.from.Addr.IsValid():
		e.ignore(IgnoreMalformed)
		return
	case named && m.Sender != a.from.Addr:
		e.ignore(IgnoreWrongNode)
		return
	}
	in := &received{Message: m, local: a.local, from: a.from, size: a.size, payload: a.size - headersLen(a.from.Addr)}
	if named {
		in.size, in.payload = relayedSize(m.Size, len(a.payload)), len(a.payload)
	}
	in.known = e.peers.candidatesOf(in, e.host.sentThroughNAT(in))
	for _, c := range in.known {
		c.heard = now
	}
	e.dispatch(now, in)
}

func (e *engine) dispatch(now time.Time, in *received) {
	// The sender may use a relay while this host has a direct path, and so no candidate for that relay.
	fromPeer := len(in.known) > 0 || in.from.named() && e.peers.byName[in.Sender] != nil
	switch t := in.Type; {
	case t == probe.Probe:
		e.receiveProbe(now, in)
	case t == probe.Ack:
		e.receiveAck(now, in)
	case t == probe.Test:
		// One answer of the same size, so there is no amplification.
		answer := probe.Message{Type: probe.Answer, Size: in.size, Nonce: in.Nonce, Shape: in.Shape}
		e.reply(now, in, answer, in.payload, acksForPeers)
	case t == probe.Answer:
		e.receiveAnswer(now, in)
	case !fromPeer:
		e.ignore(IgnoreStranger)
	case t == probe.Trains, t == probe.Withdrawal:
		e.news.trainRequests = append(e.news.trainRequests, in.Message)
	case t == probe.Rekey && in.Nonce == noKeys:
		e.receiveKeyless(in)
	case t == probe.Rekey:
		e.news.rekeyed = append(e.news.rekeyed, in.Nonce)
	case t == probe.Locate:
		e.receiveLocate(now, &in.Message)
	case t == probe.Location:
		e.receiveLocation(now, &in.Message)
	case t == probe.Parcel:
		e.receiveParcel(&in.Message)
	}
}

// receiveKeyless notes the peer that has lost all keys.
func (e *engine) receiveKeyless(in *received) {
	if in.from.named() {
		e.news.keyless = append(e.news.keyless, in.Sender)
		return
	}
	for _, c := range in.known {
		if e.host.keys.Public() || in.Sender == c.peer.address {
			e.news.keyless = append(e.news.keyless, c.peer.address)
		}
	}
}

func (e *engine) receiveProbe(now time.Time, in *received) {
	reserve := 0.
	if onTrial(in.known) && !in.from.named() {
		reserve = acksForPeers
	}
	ack := probe.Message{Type: probe.Ack, Size: in.size, Nonce: in.Nonce, Reassembles: in.Reassembles && e.host.extended()}
	ack.TLS = in.TLS && in.from.TLS
	e.reply(now, in, ack, probe.Len, reserve)
	if e.host.keys.Public() {
		for _, c := range in.known {
			c.prompt(now, in.size)
			c.peer.noteBatches(in.Batches)
		}
		return
	}
	p := e.peers.byName[in.Sender]
	if p == nil {
		return // not a current peer; the reply is all it needs
	}
	p.noteBatches(in.Batches)
	p.hasProbed = p.hasProbed || !in.from.named()
	if in.from.TLS && !in.from.Relay.IsValid() {
		p.probedByTLS(now)
	}
	for _, c := range in.known {
		if c.peer == p {
			if c.search != nil {
				c.search.probedAt = now
			}
			c.prompt(now, in.size)
			return
		}
	}
	switch {
	case in.from.named():
	case e.host.sentThroughNAT(in):
		for _, c := range in.known { // the router may have given another node's port to this one
			if c.search != nil {
				c.search.Revalidate()
				c.peer.wake()
			}
		}
		e.observe(now, p, in.from.Addr, in.from.Port)
	case len(in.known) > 0 || p.behindNAT():
		e.ignore(IgnoreObserved)
	default:
		e.observe(now, p, in.from.Addr, 0)
	}
}

// observe makes a source of a peer's probes a candidate. port is 0 unless the peer is behind NAT.
func (e *engine) observe(now time.Time, p *peer, remote netip.Addr, port uint16) {
	var added bool
	if port == 0 {
		added = p.observe(now, remote)
	} else {
		added = p.observeMapping(now, remote, port)
	}
	if !added {
		e.ignore(IgnoreObserved)
		return
	}
	e.index()
}

// wayBack returns how an answer reaches the sender of a message.
func (e *engine) wayBack(in *received) (h hop, ok bool) {
	h = hop{local: in.local, remote: in.from.Addr}
	switch {
	case in.from.Relay.IsValid():
		relay := e.peers.byName[in.from.Relay]
		if relay == nil || relay.firstHop() == nil {
			return hop{}, false
		}
		h = relay.firstHop().hop()
		h.forwardTo = in.Sender
	case in.from.TLS:
		p := e.peers.byName[in.Sender]
		h.tlsNode = in.Sender
		return h, p != nil && e.mayUseTLS(p)
	case e.host.sentThroughNAT(in):
		h.port = in.from.Port
	case e.host.extended():
		h.port = e.host.destinationPort(0)
	}
	return h, true
}

// reply sends the answer to a probe or a test, unless that would leave less than reserve of the limit.
func (e *engine) reply(now time.Time, in *received, m probe.Message, length int, reserve float64) {
	back, ok := e.wayBack(in)
	if !ok {
		e.ignore(IgnoreStranger)
		return
	}
	if !e.acks.take(now, acksPerSecond, acksAtOnce, reserve) {
		e.counters.AcksLimited++
		return
	}
	e.counters.AcksSent++
	if !in.from.named() {
		m.Observed = in.from.Addr
	}
	e.out.emit(outgoing{hop: back, length: length, message: m, source: answerPort(&m)})
}

func (e *engine) receiveAck(now time.Time, in *received) {
	f, ok := e.flights.byNonce[in.Nonce] // also one that is written off, because its answer shows the round trip
	switch {
	case !ok || !f.current():
		e.ignore(IgnoreStale)
		return
	case !f.candidate.isSource(in.from):
		e.ignore(IgnoreWrongSource)
		return
	case in.Size != f.probe.Size:
		e.ignore(IgnoreWrongSize)
		return
	case !e.host.keys.Public() && in.Sender != f.candidate.peer.address:
		f.candidate.mistaken = now
		f.candidate.peer.wake()
		e.ignore(IgnoreWrongNode)
		return
	}
	e.flights.remove(in.Nonce)
	if !f.writtenOff {
		e.counters.ProbesAcked++
		f.recordOutcome(now, false)
	}
	c := f.candidate
	if f.zero {
		e.zeroAcked(c)
		return
	}
	first := c.answered.IsZero()
	c.answered, c.mistaken, c.seenAs = now, time.Time{}, in.Observed
	c.arrivesByTLS = in.TLS
	c.peer.reassembles = saidNo
	if in.Reassembles {
		c.peer.reassembles = saidYes
	}
	if first && c.origin == OriginObserved {
		e.index()
	}
	c.search.Acked(now, f.probe)
	c.peer.wake()
}

// receiveAnswer handles the answer to a packet of a sweep or a test.
func (e *engine) receiveAnswer(now time.Time, in *received) {
	for _, c := range in.known {
		if (e.host.keys.Public() || in.Sender == c.peer.address) && c.meter.answer(now, in.Nonce) {
			c.prompt(now, 0)
			c.peer.wake()
			return
		}
	}
	if why, ignored := e.tester.answer(in); ignored {
		e.ignore(why)
	}
}

// hint handles an ICMP error.
func (e *engine) hint(now time.Time, remote netip.Addr, path int, quoted []byte) {
	known := e.peers.byRemote[remote]
	if len(known) == 0 {
		e.counters.HintsIgnored[HintUnknown]++
		return
	}
	for _, c := range known {
		c.icmpAt = now
	}
	if !e.quotes(remote, quoted) {
		e.counters.HintsIgnored[HintNoQuote]++
		return
	}
	for _, c := range known {
		switch {
		case c.search == nil || c.search.State() != StateReachable:
			e.counters.HintsIgnored[HintUnanswered]++
			e.noteClaim(c, path)
		case !c.hinted.IsZero() && now.Sub(c.hinted) < hintInterval:
			e.counters.HintsIgnored[HintLimited]++
		case !c.search.Hint(path):
			e.counters.HintsIgnored[HintAbsurd]++
		default:
			c.hinted = now
			c.peer.wake()
			e.counters.HintsAccepted++
		}
	}
}

// noteClaim records and logs an ICMP-reported MTU that probes cannot verify.
func (e *engine) noteClaim(c *candidate, path int) {
	if c.search == nil || path < c.search.min || path >= int(c.search.Path()) {
		return
	}
	if c.claimed == 0 {
		e.log.Warn("an ICMP error reports a smaller path MTU for a peer that answers no path probes, "+
			"so it cannot be verified; if it is right, set that MTU on the route",
			"peer", c.peer.address, "address", c.remote, "reported", path, "used", int(c.search.Path()))
	}
	c.claimed = path
}

// quotes reports whether the payload quoted in an ICMP error is an outstanding probe to remote, or looks like VXLAN.
// The kernel has already matched the quoted ports to the socket.
func (e *engine) quotes(remote netip.Addr, quoted []byte) bool {
	if nonce, ok := probe.QuotedNonce(quoted); ok {
		f, out := e.flights.find(nonce)
		return out && f.candidate.remote == remote
	}
	return len(quoted) >= minQuotedVXLAN && header.VXLAN(quoted).ValidVNI()
}
