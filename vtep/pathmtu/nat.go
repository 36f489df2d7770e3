package pathmtu

import (
	"errors"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/probe"
)

// A node behind NAT is identified by a placeholder (addr.IsPlaceholder). It keeps a path open to each hub, which thus observes its
// outside address and port. A host without a direct path to a node asks a hub, and the hub tells both where the other is. Both then
// probe at once, so that each router sees a datagram leave before the other's arrives.

const (
	// The requests for a location begin locateFirst apart, and slow down to locateBusy with traffic, or else to locateIdle.
	locateFirst = time.Second
	locateBusy  = 5 * time.Second
	locateIdle  = 30 * time.Second

	// maxMappings limits the observed addresses of a node behind NAT. A router that draws random ports shows each peer another.
	maxMappings = 4
)

// errNoMapping is the route error of a placeholder.
var errNoMapping = errors.New("it is behind NAT, and has not opened a path to this host")

// locating is the state of the requests for a peer's location.
type locating struct {
	asked time.Time
	tries int
}

// behindNAT reports whether the peer is.
func (p *peer) behindNAT() bool { return addr.IsPlaceholder(p.address) }

// showsItself reports whether a peer is a hub that gets a probe every second. That shows it a new mapping of this host's router at
// once. An ordinary host stops when the hub has found it, which it may not have by the advertised addresses.
func (e *engine) showsItself(p *peer) bool {
	return (e.host.behindNAT() || !p.hasProbed) && !p.quiet && e.hubs.has(p)
}

// pollLocate asks a hub for a peer that has no direct path, if that is due. It returns when to call it again.
func (e *engine) pollLocate(now time.Time, p *peer) time.Time {
	foundDirect := p.challenger != nil && p.challenger.directUDP()
	if len(e.hubs.all) == 0 || !e.host.needsHub(p) || foundDirect {
		p.locating = locating{}
		return now.Add(time.Hour)
	}
	l := &p.locating
	if due := l.asked.Add(e.locateInterval(now, p)); now.Before(due) {
		return due
	}
	hubs := e.hubs.locators(p)
	if len(hubs) > 0 { // in turn, because a hub may have no path to that peer
		e.out.emit(outgoing{
			hop: hubs[l.tries%len(hubs)].directUDP().hop(), length: probe.LocationLen,
			message: probe.Message{Type: probe.Locate, Subject: p.address},
		})
	}
	l.asked, l.tries = now, l.tries+1
	return now.Add(e.locateInterval(now, p))
}

func (e *engine) locateInterval(now time.Time, p *peer) time.Duration {
	const quickTries, mostDoublings = 2, 5
	interval := locateFirst << min(max(0, p.locating.tries-quickTries), mostDoublings)
	if p.busy(now) {
		return min(interval, locateBusy)
	}
	interval = min(interval, locateIdle) * time.Duration(e.budget.stretch(now, p))
	if p.quiet {
		return max(interval, quietSearch)
	}
	return interval
}

// receiveLocate tells two nodes where this hub sees the other. It sends only on proven paths, so a replayed request reaches no stranger.
func (e *engine) receiveLocate(now time.Time, m *probe.Message) {
	asker, subject := e.peers.byName[m.Sender], e.peers.byName[m.Subject]
	bothAreNodes := asker != nil && asker.node && subject != nil && subject.node
	if !e.hubs.includesSelf || !bothAreNodes {
		e.ignore(IgnoreStranger)
		return
	}
	if asker.directUDP() == nil || subject.directUDP() == nil {
		return // the asker repeats its request
	}
	if !e.acks.take(now, acksPerSecond, acksAtOnce, acksForPeers) {
		e.counters.AcksLimited++
		return
	}
	tell := func(to, about *peer) {
		at := about.directUDP()
		e.out.emit(outgoing{
			hop: to.directUDP().hop(), length: probe.LocationLen,
			message: probe.Message{Type: probe.Location, Subject: about.address, Observed: at.remote, Port: at.port},
		})
	}
	tell(subject, asker)
	tell(asker, subject)
}

// receiveLocation probes a peer at once, also at the address that a hub has named. That proves nothing: the address has to answer.
func (e *engine) receiveLocation(now time.Time, m *probe.Message) {
	hub, p := e.peers.byName[m.Sender], e.peers.byName[m.Subject]
	if !e.hubs.has(hub) || p == nil || !p.node {
		e.ignore(IgnoreStranger)
		return
	}
	if e.worthTrying(p, m.Observed, m.Port) {
		e.observe(now, p, m.Observed, m.Port)
	}
	for _, c := range p.candidates {
		if c.directUDP() && c.search != nil {
			c.search.Prompt(now)
			c.notBefore = earlier(c.notBefore, now)
		}
	}
	p.wake()
}

// worthTrying reports whether the address and port at which a hub sees a peer are a new candidate.
func (e *engine) worthTrying(p *peer, remote netip.Addr, port uint16) bool {
	if !remote.IsValid() || p.behindNAT() != (port != 0) {
		return false
	}
	if !p.behindNAT() { // such as a floating IP that it does not advertise
		return len(e.peers.byRemote[remote]) == 0
	}
	// An ordinary host waits for the peer's probe, which shows the port that the router has drawn for it.
	return e.host.behindNAT() && find(p.candidates, remote, port) == nil
}

// observeMapping adds an outside address and port of a node behind NAT. At the limit it replaces the one that has been silent for the
// longest time. It returns false if all answer.
func (p *peer) observeMapping(now time.Time, remote netip.Addr, port uint16) bool {
	var mappings int
	var stalest *candidate
	for _, c := range p.candidates {
		if c.origin != OriginObserved {
			continue
		}
		mappings++
		if !c.usable() && (stalest == nil || c.lastSign().Before(stalest.lastSign())) {
			stalest = c
		}
	}
	if mappings >= maxMappings {
		if stalest == nil {
			return false
		}
		p.remove(func(c *candidate) bool { return c == stalest })
	}
	c := newCandidate(p, remote, OriginObserved, now)
	c.port = port
	p.candidates = append(p.candidates, c)
	if p.chosen != nil && p.chosen.search != nil {
		p.chosen.search.Revalidate() // the router may have forgotten that mapping
	}
	p.wake()
	return true
}
