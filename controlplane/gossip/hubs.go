package gossip

import (
	"errors"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// A member behind NAT may pay for each byte, and may sit behind a queue of seconds. Its hubs hear its pings anyway, so they stand in
// for it:
//
//   - A hub answers the probes for that member while it hears from it.
//   - A passive member acknowledges its own probes. It learns of failures from the others.
//   - Nobody starts a periodic exchange with that member. It starts one after each interruption, and rarely otherwise.
//   - A hub tells that member of each new digest, which acknowledgements would otherwise carry.
//   - A hub exchanges membership with a node that it hears from, but that gossip takes for gone.
//   - A hub suspects a node that it no longer hears. The few nodes that still probe would take long to get to it.

// Hubs is what the connections between nodes and hubs know. Nodes are given by their placeholders. No method may block.
type Hubs interface {
	// Probe sends question to a node behind NAT. A hub that hears from the node returns answer in its name.
	Probe(to netip.Addr, question, answer []byte)
	// Passive reports whether this node leaves probing to the others.
	Passive() bool
	// Resting reports whether this node is idle, and its hubs tell it of changes.
	Resting() bool
	// Reconnected returns when this node last got a hub's answer after a time without one. It is zero unless this node is behind NAT and
	// a hub answers.
	Reconnected() time.Time
	// Allowance returns what a slow line adds to the timeouts of an exchange with a node.
	Allowance(node netip.Addr) time.Duration
	// Guests returns the nodes for which this node, as a hub, answers probes.
	Guests() []netip.Addr
	// Heard returns all nodes that this node, as a hub, hears from in time.
	Heard() []netip.Addr
	// SendToGuests sends a packet to each of Guests.
	SendToGuests(packet []byte)
}

// askedFor is how long the pings to a node count as indirect after another member has asked for one.
const askedFor = 5 * time.Second

// errNotDue refuses a periodic exchange. memberlist has no other way to leave out a member.
var errNotDue = errors.New("no exchange with a node behind NAT is due")

// standIn applies the first three rules for a transport. guests.go has the goroutines for the others.
type standIn struct {
	hubs Hubs // nil = no rule applies

	mu    sync.Mutex
	asked map[string]time.Time // when another member last asked for a ping to a node
}

// noteRequest records an incoming part that asks for an indirect ping.
func (s *standIn) noteRequest(now time.Time, part []byte) {
	_, node, isRequest := pingOf(part, partIndirectPing)
	if !isRequest || s.hubs == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.asked == nil {
		s.asked = map[string]time.Time{}
	}
	maps.DeleteFunc(s.asked, func(_ string, at time.Time) bool { return now.Sub(at) >= askedFor })
	s.asked[node] = now
}

// skipsPing reports whether this node acknowledges its own ping to a member. It never does so for another node, which relies on the answer.
func (s *standIn) skipsPing(now time.Time, node string) bool {
	s.mu.Lock()
	isIndirect := now.Sub(s.asked[node]) < askedFor
	s.mu.Unlock()
	return !isIndirect && s.hubs.Passive()
}

// skipsStream reports whether a stream is left out. A join has no name in its address, and is never left out.
func (s *standIn) skipsStream(to memberlist.Address) bool {
	if s.hubs == nil || to.Name == "" {
		return false
	}
	return addr.IsPlaceholder(parse(to.Addr).Addr()) || s.hubs.Resting()
}

func (s *standIn) allowance(node netip.Addr) time.Duration {
	if s.hubs == nil {
		return 0
	}
	return s.hubs.Allowance(node)
}

// divertPing handles an outgoing part that is a ping, unless it has to reach its receiver. It reports whether it has.
func (t *transport) divertPing(part []byte, to memberlist.Address) (bool, error) {
	probe, node, isPing := pingOf(part, partPing)
	target := parse(to.Addr).Addr() // invalid for an exact address, whose caller wants to hear the node itself
	if !isPing || t.standIn.hubs == nil || !target.IsValid() {
		return false, nil
	}
	if t.standIn.skipsPing(time.Now(), node) {
		t.acknowledge(ackOf(probe, t.ackPayload()))
		return true, nil
	}
	if !addr.IsPlaceholder(target) {
		return false, nil
	}
	ring := t.keys.Load()
	question, err := ring.sealPacket(t.cluster, part)
	if err != nil {
		return true, err
	}
	answer, err := ring.sealPacket(t.cluster, ackOf(probe, t.ackPayload()))
	if err != nil {
		return true, err
	}
	t.count.packetsSent.Add(1)
	t.count.bytesSent.Add(uint64(len(question)))
	t.standIn.hubs.Probe(target, question, answer)
	return true, nil
}
