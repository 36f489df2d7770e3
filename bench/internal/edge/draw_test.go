package edge

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// families are the versions of IP that a site has.
type families string

const (
	onlyIPv4  families = "IPv4"
	onlyIPv6  families = "IPv6"
	dualStack families = "IPv4 and IPv6"
)

func (f families) ipv4() bool { return f != onlyIPv6 }
func (f families) ipv6() bool { return f != onlyIPv4 }

// routerKind says what a site's router does. IPv6 is never translated, and is filtered like IPv4.
type routerKind string

const (
	open        routerKind = "no firewall"
	forwarding  routerKind = "NAT with forwarded ports"
	keepsPorts  routerKind = "NAT that keeps ports"
	randomPorts routerKind = "NAT with random ports"
	filtering   routerKind = "only a filter"
)

func (k routerKind) translates() bool { return k != open && k != filtering }

// sitePlan is a host with its router.
type sitePlan struct {
	families   families
	router     routerKind
	lastByte   int // of the host's private address
	udpBlocked bool
	kbits      int           // a second, of the uplink; 0 = it is fast
	queue      time.Duration // of a slow uplink, which an upload keeps full
}

func (s sitePlan) hasPrivateAddress() bool { return s.families.ipv4() && s.router.translates() }

func (s sitePlan) String() string {
	text := fmt.Sprintf("%s, %s", s.families, s.router)
	if s.hasPrivateAddress() {
		text += fmt.Sprintf(", private address .%d", s.lastByte)
	}
	if s.udpBlocked {
		text += ", UDP blocked"
	}
	if s.kbits > 0 {
		text += fmt.Sprintf(", %d kbit/s with a queue of %v", s.kbits, s.queue)
	}
	return text
}

// mustBeDirect reports whether two workers get a direct path, whichever addresses they prefer.
func mustBeDirect(a, b sitePlan) bool {
	if a.udpBlocked || b.udpBlocked || a.families != b.families || a.families == dualStack {
		return false
	}
	return a.router != randomPorts && b.router != randomPorts
}

type eventKind string

const (
	newAddress eventKind = "a new address"
	outage     eventKind = "an outage"
	restart    eventKind = "a restart without the manager"
	crash      eventKind = "a crash without the manager"
)

type event struct {
	kind eventKind
	site int  // index in plan.sites
	idle bool // the containers are silent until it has ended
}

func (e event) restarts() bool { return e.kind == restart || e.kind == crash }

func (e event) String() string {
	if e.idle {
		return fmt.Sprintf("%s at %s, while idle", e.kind, hostName(e.site))
	}
	return fmt.Sprintf("%s at %s, under traffic", e.kind, hostName(e.site))
}

func hostName(site int) string { return fmt.Sprint("h", site+1) }

// plan is one trial.
type plan struct {
	seed   uint64
	sites  []sitePlan // the first one has the manager
	events []event
}

func (p plan) String() string {
	lines := []string{fmt.Sprint("OVERLAYD_SEED=", p.seed)}
	for i, s := range p.sites {
		lines = append(lines, fmt.Sprintf("  %s: %v", hostName(i), s))
	}
	for i, e := range p.events {
		lines = append(lines, fmt.Sprintf("  event %d: %v", i+1, e))
	}
	return strings.Join(lines, "\n")
}

// The limits of a plan, on which the addresses of its sites rely.
const maxSites, maxEvents = 4, 3

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func drawPlan(seed uint64) plan {
	r := rand.New(rand.NewPCG(seed, 0))
	manager := sitePlan{families: oneOf(r, dualStack, dualStack, dualStack, onlyIPv4, onlyIPv4, onlyIPv6), router: open, lastByte: 10}
	if manager.families.ipv4() {
		manager.router = oneOf(r, open, open, forwarding)
	}
	p := plan{seed: seed, sites: []sitePlan{manager}}
	for range oneOf(r, maxSites-2, maxSites-1) {
		p.sites = append(p.sites, drawWorker(r, manager.families, p.sites[len(p.sites)-1].families))
	}
	if r.IntN(3) == 0 { // only one line is slow, because the queues of two would add up
		slow := &p.sites[1+r.IntN(len(p.sites)-1)]
		slow.kbits, slow.queue = oneOf(r, 256, 256, 512, 1000), oneOf(r, time.Second, 3*time.Second, 5*time.Second, 5*time.Second)
	}
	for count := oneOf(r, maxEvents-1, maxEvents); len(p.events) < count; {
		e := event{kind: oneOf(r, newAddress, newAddress, newAddress, outage, restart, crash), idle: r.IntN(2) == 0}
		e.site = 1 + r.IntN(len(p.sites)-1)
		if !e.restarts() {
			e.site = oneOf(r, 0, e.site)
		}
		secondOutage := e.kind == outage && p.has(outage) // it would only add time
		if !secondOutage {
			p.events = append(p.events, e)
		}
	}
	return p
}

// drawWorker returns a site that shares a version of IP with the manager. It often has those of the last site, which a
// direct path needs.
func drawWorker(r *rand.Rand, manager, last families) sitePlan {
	s := sitePlan{families: oneOf(r, manager, last, dualStack), router: filtering, lastByte: oneOf(r, 10, 10, 11), udpBlocked: r.IntN(5) == 0}
	if manager == dualStack {
		s.families = oneOf(r, onlyIPv4, onlyIPv6, dualStack, last)
	}
	if s.families.ipv4() {
		s.router = oneOf(r, keepsPorts, keepsPorts, randomPorts, filtering)
	}
	return s
}

func (p plan) has(kind eventKind) bool {
	return slices.ContainsFunc(p.events, func(e event) bool { return e.kind == kind })
}

// features names what a plan covers.
func (p plan) features() (names []string) {
	add := func(present bool, name string) {
		if present {
			names = append(names, name)
		}
	}
	manager, workers := p.sites[0], p.sites[1:]
	add(true, "manager: "+string(manager.families))
	add(true, "manager: "+string(manager.router))
	equal := func(a, b sitePlan) bool {
		return a.hasPrivateAddress() && b.hasPrivateAddress() && a.lastByte == b.lastByte
	}
	for i, w := range workers {
		names = append(names, string(w.families), string(w.router))
		add(w.udpBlocked, "UDP blocked")
		add(w.kbits == 256 && w.queue == 5*time.Second, "the slowest line")
		add(equal(w, manager), "the manager's private address")
		for j, other := range workers[:i] {
			add(equal(w, other), "equal private addresses")
			restarts := func(e event) bool { return e.restarts() && (e.site == i+1 || e.site == j+1) }
			add(mustBeDirect(w, other) && slices.ContainsFunc(p.events, restarts), "a restart on a direct path")
		}
	}
	for _, e := range p.events {
		add(e.site == 0, "manager: "+string(e.kind))
		add(e.site != 0, string(e.kind))
	}
	return names
}

// TestAllKindsOccur checks that a soak covers everything, wherever its seeds begin.
func TestAllKindsOccur(t *testing.T) {
	want := []string{
		"manager: IPv4", "manager: IPv6", "manager: IPv4 and IPv6", "manager: no firewall", "manager: NAT with forwarded ports",
		"IPv4", "IPv6", "IPv4 and IPv6", "NAT that keeps ports", "NAT with random ports", "only a filter",
		"UDP blocked", "the slowest line", "equal private addresses", "the manager's private address",
		"a new address", "manager: a new address", "an outage", "manager: an outage",
		"a restart without the manager", "a crash without the manager", "a restart on a direct path",
	}
	for first := uint64(0); first < 2000; first += soakTrials {
		var seen []string
		for seed := first; seed < first+soakTrials; seed++ {
			p := drawPlan(seed)
			if again := drawPlan(seed); p.String() != again.String() {
				t.Fatalf("one seed gives two plans:\n%v\n%v", p, again)
			}
			seen = append(seen, p.features()...)
		}
		for _, name := range want {
			if !slices.Contains(seen, name) {
				t.Errorf("the seeds from %d lack %q", first, name)
			}
		}
	}
}

const soakTrials = 100

// fixedSeeds run on every change. They have no outage, which takes too long.
var fixedSeeds = []uint64{58, 208, 259}

func TestFixedSeedsCoverTheMainKinds(t *testing.T) {
	var seen []string
	for _, seed := range fixedSeeds {
		if drawPlan(seed).has(outage) {
			t.Errorf("seed %d has an outage", seed)
		}
		seen = append(seen, drawPlan(seed).features()...)
	}
	for _, name := range []string{
		"IPv6", "IPv4 and IPv6", "NAT with random ports", "only a filter", "UDP blocked", "the manager's private address",
		"a new address", "manager: a new address", "a restart on a direct path",
	} {
		if !slices.Contains(seen, name) {
			t.Errorf("no seed has %q", name)
		}
	}
}
