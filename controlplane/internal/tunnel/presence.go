package tunnel

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// A node behind NAT is alive while a hub hears from it as promised. The hub then answers the other nodes' gossip probes in its place. So an
// idle node is not probed every second, and a node on a slow line is not suspected for its late answers.

// settleTime is how long a node stays active after it has connected to a hub. Its periodic requests then fetch what it has missed.
const settleTime = time.Minute

// Probe sends a gossip probe to the node behind NAT with a placeholder. A hub that hears from the node returns answer in its name.
func (t *Tunnel) Probe(to netip.Addr, question, answer []byte) {
	p := probe{question: bytes.Clone(question), answer: bytes.Clone(answer)}
	signal := packet{to, p.bytes()}
	if len(signal.payload) > maxPayload {
		return
	}
	if t.vouchesFor(to) {
		t.takePacket(packet{to, p.answer})
		return
	}
	if g := t.guest(to); g != nil {
		g.send(packet{t.self, p.question})
	}
	for _, l := range t.allLinks() {
		if !l.signal(signal) {
			l.send(packet{to, p.question})
		}
	}
}

// forwardProbe handles another node's Probe.
func (t *Tunnel) forwardProbe(from *guest, to netip.Addr, p probe) {
	if t.vouchesFor(to) {
		from.send(packet{to, p.answer})
		return
	}
	t.forwardPacket(from.node, packet{to, p.question})
}

func (t *Tunnel) vouchesFor(node netip.Addr) bool {
	g := t.guest(node)
	return g.keepsPromise() && g.promised().behindNAT
}

// keepsPromise reports whether a guest, which may be nil, is heard as often as it has announced.
func (g *guest) keepsPromise() bool { return g != nil && g.silence() < g.promised().silence }

// Heard returns the placeholders of all nodes that this hub hears from as promised, also of those that are not behind NAT.
func (t *Tunnel) Heard() []netip.Addr {
	return slices.DeleteFunc(t.guestNodes(), func(node netip.Addr) bool { return !t.guest(node).keepsPromise() })
}

// Guests returns the placeholders of the nodes for which this hub answers probes.
func (t *Tunnel) Guests() []netip.Addr {
	return slices.DeleteFunc(t.guestNodes(), func(node netip.Addr) bool { return !t.vouchesFor(node) })
}

func (t *Tunnel) guestNodes() []netip.Addr {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.guests))
}

// SendToGuests sends a gossip packet to the nodes of Guests, on this hub's own sessions alone.
func (t *Tunnel) SendToGuests(payload []byte) {
	payload = bytes.Clone(payload)
	for _, node := range t.Guests() {
		if g := t.guest(node); g != nil {
			g.send(packet{t.self, payload})
		}
	}
}

// isIdle reports whether this node is behind NAT and has no traffic.
func (t *Tunnel) isIdle() bool { return t.behindNAT.Load() && !t.cfg.InUse() }

// Resting reports whether this node is idle behind NAT, and its hubs tell it of all changes. It need not ask for them then.
func (t *Tunnel) Resting() bool {
	if !t.isIdle() {
		return false
	}
	resting := false
	for _, l := range t.allLinks() {
		if !l.works() {
			continue
		}
		if l.signals == nil || time.Since(l.since) < t.settle {
			return false
		}
		resting = true
	}
	return resting
}

// Doubtful reports whether no hub answers within the usual time. On a slow line that is long before Connected says no, so it may only
// start what is cheap and ends nothing.
func (t *Tunnel) Doubtful() bool { return !slices.ContainsFunc(t.allLinks(), (*link).prompt) }

// Reconnected returns when this node last got a hub's answer after a time without one. It returns the zero Time unless the node is behind
// NAT and a hub answers.
func (t *Tunnel) Reconnected() time.Time {
	var oldest time.Time
	if !t.behindNAT.Load() {
		return oldest
	}
	for _, l := range t.allLinks() {
		l.mu.Lock()
		recovered := l.recovered
		l.mu.Unlock()
		if l.prompt() && (oldest.IsZero() || recovered.Before(oldest)) {
			oldest = recovered
		}
	}
	return oldest
}

// Passive reports whether this node leaves the probing of other nodes to the rest of the cluster. That holds for a node behind NAT while it
// rests, and while its line is so slow that it would suspect them all.
func (t *Tunnel) Passive() bool {
	if !t.behindNAT.Load() {
		return false
	}
	return t.Resting() || t.Connected() && t.ownDelay() > slowRoundTrip
}

// Allowance returns what to add to the timeout of an exchange with the node that has a placeholder. It follows the measured round trips of
// this node's line, and on a hub those of the other node's.
func (t *Tunnel) Allowance(node netip.Addr) time.Duration {
	delay := t.ownDelay()
	if g := t.guest(node); g != nil {
		delay = max(delay, g.promised().roundTrip)
	}
	return roundTrips * delay
}

// LongestAllowance returns the largest Allowance for any node.
func (t *Tunnel) LongestAllowance() time.Duration {
	longest := t.Allowance(t.self)
	for _, node := range t.guestNodes() {
		longest = max(longest, t.Allowance(node))
	}
	return longest
}

// ownDelay returns the round trip to the nearest hub, or 0 without one.
func (t *Tunnel) ownDelay() time.Duration {
	var least time.Duration
	for i, l := range t.allLinks() {
		if delay := l.delay(); i == 0 || delay < least {
			least = delay
		}
	}
	return least
}
