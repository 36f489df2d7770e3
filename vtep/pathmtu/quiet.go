package pathmtu

import "time"

// A host behind NAT often pays for its bytes. So a peer on the other side of a NAT is quiet while it is not active, and nothing about its
// path has changed for a minute. Its path in use then gets only what keeps the routers' mappings, and all else is rare.
//
// One end leads: it probes when it has had no exchange with the other for a keepalive interval. That is the end without NAT if there is
// one, because only a probe from outside shows that a mapping has lasted. The other end probes only if that probe does not arrive, which
// opens a new mapping. Older releases probe more often, and so they always lead.

const (
	// keepaliveUsual is below the 30 s for which Linux keeps any UDP flow.
	keepaliveUsual = 25 * time.Second
	// keepaliveShort is for routers that forget sooner. RFC 8445, section 11, allows no less.
	keepaliveShort = 15 * time.Second
	// followerLag is how much longer than keepaliveUsual the other end waits.
	followerLag = 2 * time.Second

	// A keepalive is missed after missedRounds without an answer. Two misses within missesApart select keepaliveShort for shortLasts.
	// One alone may be a new address or a restart.
	missedRounds = 2
	missesApart  = 5 * time.Minute
	shortLasts   = 6 * time.Hour

	// quietRare is the interval of the small probes on which no mapping depends.
	quietRare = 10 * time.Minute
	// quietSearch is the interval of the probes of the path MTU, and of the requests for a location. The first frame starts both at once.
	quietSearch = 30 * time.Minute

	// stirredLasts is how long a peer is not quiet after a change.
	stirredLasts = time.Minute
)

// quietPace replaces the intervals of a Pace. The zero value does not.
type quietPace struct {
	small time.Duration // from the last small probe of either end; 0 = never
	size  time.Duration // between probes at and above the path MTU; 0 = never
	retry time.Duration // between probes that get no answer
}

func (q quietPace) applies() bool { return q.retry > 0 }

// keepalive finds the interval that the routers between this host and a peer need.
type keepalive struct {
	missing    bool // the last one is unanswered
	missedAt   time.Time
	shortUntil time.Time
}

// note takes the number of unanswered rounds of the quiet path in use.
func (k *keepalive) note(now time.Time, silent int) {
	missing := silent >= missedRounds
	if missing && !k.missing {
		if within(now, k.missedAt, missesApart) {
			k.shortUntil = now.Add(shortLasts)
		}
		k.missedAt = now
	}
	k.missing = missing
}

func (k *keepalive) interval(now time.Time) time.Duration {
	if now.Before(k.shortUntil) {
		return keepaliveShort
	}
	return keepaliveUsual
}

// stir gives a peer the usual pace for a while, so that its path settles quickly after a change.
func (p *peer) stir(now time.Time) {
	p.stirredAt = now
	if p.quiet {
		p.quiet = false
		p.wake()
	}
}

// sameWay reports whether two choices have the same path, in the same state.
func sameWay(a, b *Choice) bool {
	return a.Remote == b.Remote && a.Port == b.Port && a.Local == b.Local && a.Relay == b.Relay && a.TLS == b.TLS && a.State == b.State
}

// mayBeQuiet decides peer.quiet. The hubs of a host behind NAT are not quiet while any peer is active, because all its paths recover
// through them.
func (e *engine) mayBeQuiet(now time.Time, p *peer) bool {
	if !e.host.crossesNAT(p) || p.active(now) || within(now, p.stirredAt, stirredLasts) {
		return false
	}
	othersDependOnIt := e.host.behindNAT() && e.inUse.Load() && e.hubs.has(p)
	return !othersDependOnIt
}

// quietPaceOf returns the intervals of a candidate, if they are those of a quiet path.
func (e *engine) quietPaceOf(now time.Time, c *candidate) quietPace {
	p := c.peer
	if c == p.challenger {
		return quietPace{}
	}
	stretch := time.Duration(e.budget.stretch(now, p))
	if !p.quiet {
		return c.tlsPace(now, stretch)
	}
	q := quietPace{retry: max(quietRare, stretch*idleOther)}
	switch {
	case c.origin == OriginTLS && (c == p.chosen || p.lacksPath()):
		return c.tlsPace(now, stretch)
	case c.directUDP() && e.needsMapping(c):
		q.small = e.keepaliveInterval(now, p)
		q.retry = q.small
	case c == p.chosen:
		q.small = q.retry
	}
	if c == p.chosen && !c.passesTLS() {
		q.size = max(quietSearch, stretch*idleFull)
	}
	return q
}

func (p *peer) lacksPath() bool { return p.chosen == nil || !p.chosen.usable() }

// needsMapping reports whether a direct candidate gets keepalives. The one in use does, and so do all while a path is missing: any path to
// the peer, or the direct one to a hub.
func (e *engine) needsMapping(c *candidate) bool {
	p := c.peer
	return c == p.chosen || p.lacksPath() || e.hubs.has(p) && p.directUDP() == nil
}

// keepaliveInterval returns how long after the last exchange with a quiet peer this host probes it. The budget of a large cluster lets
// mappings lapse, but not those between a node and a hub.
func (e *engine) keepaliveInterval(now time.Time, p *peer) time.Duration {
	interval := keepaliveUsual
	if e.host.leads(p) {
		interval = p.keepalive.interval(now)
	}
	if !e.hubs.includesSelf && !e.hubs.has(p) {
		interval = max(interval, time.Duration(e.budget.stretch(now, p))*idleSmall)
	}
	if !e.host.leads(p) {
		interval += followerLag
	}
	return interval
}
