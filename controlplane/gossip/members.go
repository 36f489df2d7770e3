package gossip

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// Kind is a node's liveness state.
type Kind uint8

// The liveness states. Any state can follow any other.
const (
	Alive   Kind = iota + 1
	Suspect      // a probe failed; still a member
	Dead         // the suspicion timed out; not a member until it returns
	Left         // it left gracefully
)

// String returns the name of a kind in lower case.
func (k Kind) String() string {
	switch k {
	case Alive:
		return "alive"
	case Suspect:
		return "suspect"
	case Dead:
		return "dead"
	case Left:
		return "left"
	}
	return "unknown"
}

// Event reports a node's new liveness state.
type Event struct {
	NodeID string
	Kind   Kind
}

// Member is a current or recent member of the cluster.
type Member struct {
	NodeID string
	Addr   netip.AddrPort // advertised address
	State  Kind
	Since  time.Time // when this node saw the state begin
}

const (
	// deadReportDelay delays the report of a dead node, because its leave message may still arrive.
	deadReportDelay = time.Second
	// forgetAfter is how long a node that is gone stays in the list.
	forgetAfter = 10 * time.Minute
)

// members tracks the liveness of all nodes. memberlist reports joins and leaves with its lock held, so no method may
// call memberlist. All other state comes from inspecting packets.
//
// memberlist forwards every update that it accepts, so outgoing packets reflect its view. Two kinds of incoming
// messages are inspected as well. Leave messages are not forwarded in a two-node cluster. Alive messages can be lost in
// memberlist v0.7.0: its queue restarts the numbering whenever it is empty, and a new message replaces one with the
// same number, length and age.
type members struct {
	self    string
	changed loop.Signal // events are pending

	mu      sync.Mutex
	nodes   map[string]*node
	present int // alive or suspect, self included
	suspect int
}

type node struct {
	addr     netip.AddrPort
	state    Kind
	since    time.Time
	reported Kind // last state reported in an event; 0 = none

	// Incarnation numbers order memberlist's updates. A node raises its number to refute a suspicion. With equal
	// numbers, the worse state wins.
	incarnation uint64 // the highest seen
	suspected   uint64 // incarnation of the suspicion
	leaving     bool   // a leave message was seen
	left        uint64 // incarnation of the leave message
}

func newMembers(self string) *members {
	return &members{self: self, changed: loop.NewSignal(), nodes: map[string]*node{}}
}

// set changes the state of n. The lock must be held.
func (m *members) set(id string, n *node, k Kind) {
	if n.state == k {
		return
	}
	m.present += in(k) - in(n.state)
	m.suspect += is(k == Suspect) - is(n.state == Suspect)
	n.state, n.since = k, time.Now()
	if id != m.self {
		m.changed.Notify()
	}
}

func in(k Kind) int { return is(k == Alive || k == Suspect) }

func is(b bool) int {
	if b {
		return 1
	}
	return 0
}

// joined records that a node became a member.
func (m *members) joined(id string, addr netip.AddrPort) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[id]
	if n == nil {
		n = &node{}
		m.nodes[id] = n
	}
	n.addr, n.leaving = addr, false
	m.set(id, n, Alive)
}

// gone records that a node left or died.
func (m *members) gone(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[id]
	if n == nil {
		return
	}
	if n.announcedLeave() {
		m.set(id, n, Left)
	} else {
		m.set(id, n, Dead)
	}
}

func (n *node) announcedLeave() bool { return n.leaving && n.left >= n.incarnation }

// sent updates the states from an outgoing packet part.
func (m *members) sent(part []byte) {
	v, ok := parseNotice(part)
	if !ok || v.node == m.self {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[v.node]
	if n == nil || v.incarnation < n.incarnation {
		return // unknown node or stale update
	}
	n.incarnation = v.incarnation
	switch v.part {
	case partSuspect:
		if n.state == Alive {
			n.suspected = v.incarnation
			m.set(v.node, n, Suspect)
		}
	case partAlive:
		m.refute(v, n)
	case partDead:
		m.recordLeave(v, n)
	}
}

// received updates the states from incoming leave and alive messages.
func (m *members) received(part []byte) {
	if len(part) == 0 || part[0] != partDead && part[0] != partAlive {
		return
	}
	v, ok := parseNotice(part)
	if !ok || v.node == m.self {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[v.node]
	switch {
	case n == nil:
	case v.part == partAlive:
		m.refute(v, n)
	default:
		m.recordLeave(v, n)
	}
}

// refute clears a suspicion that an alive message refutes. The lock must be held.
func (m *members) refute(v notice, n *node) {
	if n.state == Suspect && v.incarnation > n.suspected {
		n.incarnation = max(n.incarnation, v.incarnation)
		m.set(v.node, n, Alive)
	}
}

// recordLeave records a leave, which is a dead message that a node sends about itself. The lock must be held.
func (m *members) recordLeave(v notice, n *node) {
	if v.node != v.from || v.incarnation < n.incarnation {
		return
	}
	n.leaving, n.left = true, v.incarnation
	if n.state == Dead {
		m.set(v.node, n, Left)
	}
}

// report returns the pending events in chronological order, and the time until the next delayed event, if any.
func (m *members) report() (events []Event, wait time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	since := map[string]time.Time{}
	for id, n := range m.nodes {
		if id == m.self || n.state == n.reported {
			continue
		}
		if left := deadReportDelay - now.Sub(n.since); n.state == Dead && left > 0 {
			if wait == 0 || left < wait {
				wait = left
			}
			continue
		}
		n.reported = n.state
		events = append(events, Event{NodeID: id, Kind: n.state})
		since[id] = n.since
	}
	slices.SortFunc(events, func(a, b Event) int {
		return cmp.Or(since[a.NodeID].Compare(since[b.NodeID]), cmp.Compare(a.NodeID, b.NodeID))
	})
	return events, wait
}

// forget drops nodes that have been gone for forgetAfter.
func (m *members) forget() {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.nodes, func(_ string, n *node) bool {
		return in(n.state) == 0 && n.state == n.reported && time.Since(n.since) > forgetAfter
	})
}

// list returns all nodes, sorted by ID.
func (m *members) list() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]Member, 0, len(m.nodes))
	for id, n := range m.nodes {
		out = append(out, Member{NodeID: id, Addr: n.addr, State: n.state, Since: n.since})
	}
	slices.SortFunc(out, func(a, b Member) int { return cmp.Compare(a.NodeID, b.NodeID) })
	return out
}

func (m *members) each(f func(id string, state Kind)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, n := range m.nodes {
		f(id, n.state)
	}
}

// isPresent reports whether a node is alive or suspect.
func (m *members) isPresent(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[id]
	return n != nil && in(n.state) == 1
}

// alive returns the address and the incarnation of a member that nobody suspects.
func (m *members) alive(id string) (at netip.AddrPort, incarnation uint64, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.nodes[id]
	if n == nil || n.state != Alive {
		return at, 0, false
	}
	return n.addr, n.incarnation, true
}

// counts returns how many are members, and how many of these are suspect.
func (m *members) counts() (present, suspect int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.present, m.suspect
}

// random returns the address of one other member, if there is one.
func (m *members) random() []netip.AddrPort {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, n := range m.nodes { // in random order
		if id != m.self && in(n.state) == 1 {
			return []netip.AddrPort{n.addr}
		}
	}
	return nil
}

// missing returns the addresses in addrs that belong to no live member.
func (m *members) missing(addrs []netip.AddrPort) []netip.AddrPort {
	m.mu.Lock()
	defer m.mu.Unlock()
	absent := make(map[netip.AddrPort]bool, len(addrs)) // index addrs, which is much smaller than the member list
	for _, a := range addrs {
		absent[a] = true
	}
	for _, n := range m.nodes {
		if in(n.state) == 1 {
			delete(absent, n.addr)
		}
	}
	var out []netip.AddrPort
	for _, a := range addrs {
		if absent[a] {
			out = append(out, a)
			delete(absent, a)
		}
	}
	return out
}
