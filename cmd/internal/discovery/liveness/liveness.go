package liveness

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	every = time.Second // between probes, and the time for an answer
	// misses is how many probes in a row must fail. A restart of the daemon takes less time.
	misses = 3
)

// State is what this host knows of a node.
type State int

// The values of State.
const (
	Up         State = iota
	DaemonDown       // the host answers, but not its daemon
	Down
)

func (s State) String() string { return [...]string{"up", "daemon-down", "down"}[s] }

// Monitor has the state of the other nodes. Set the exported fields before the first call.
type Monitor struct {
	Gossip func() map[string]bool // by node ID

	mu       sync.Mutex
	probed   map[string]*history
	gossip   map[string]bool
	gossipAt time.Time
	presumed map[string]bool // the nodes that State has reported as Down by gossip alone
}

type history struct {
	reached bool // a firewall between workers may block the control port, so gossip decides until a probe succeeds
	missed  int
	refused int // positive if one of the last probes was refused
	state   State
}

// State returns the state of a node. Gossip decides for those that are not probed.
func (m *Monitor) State(node string) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h := m.probed[node]; h != nil {
		return h.state
	}
	if alive, known := m.gossiped(node); known && !alive {
		if m.presumed == nil {
			m.presumed = map[string]bool{}
		}
		m.presumed[node] = true
		return Down
	}
	return Up
}

// revived returns the nodes that were Down by gossip alone, and no longer are. No probe may follow that would report it.
func (m *Monitor) revived() (nodes []string) {
	m.mu.Lock()
	presumed := m.presumed
	m.presumed = nil
	m.mu.Unlock()
	for node := range presumed {
		if m.State(node) != Down {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// gossiped reports what gossip says. For a minute after a start it knows only the nodes that it has heard. m.mu is held.
func (m *Monitor) gossiped(node string) (alive, known bool) {
	if time.Since(m.gossipAt) >= every {
		m.gossip, m.gossipAt = m.Gossip(), time.Now()
	}
	alive, known = m.gossip[node]
	return alive, known
}

// Run probes the control ports that targets returns by node ID, until ctx ends. It calls changed for each new state.
func (m *Monitor) Run(ctx context.Context, targets func() map[string]netip.AddrPort, changed func(node string, now State)) {
	loop.Run(ctx, nil, func() time.Duration {
		all, start := targets(), time.Now()
		m.mu.Lock()
		maps.DeleteFunc(m.probed, func(node string, _ *history) bool { _, ok := all[node]; return !ok })
		m.mu.Unlock()
		var round sync.WaitGroup
		for node, at := range all {
			round.Go(func() {
				before := m.State(node)
				if err := probe(ctx, at); ctx.Err() == nil && m.record(node, err) != before {
					changed(node, m.State(node))
				}
			})
		}
		round.Wait()
		for _, node := range m.revived() {
			changed(node, m.State(node))
		}
		return loop.UntilWhole(start, every) - time.Since(start)
	})
}

func probe(ctx context.Context, at netip.AddrPort) error {
	c, err := (&net.Dialer{Timeout: every}).DialContext(ctx, "tcp", at.String())
	if err == nil {
		_, _ = c.(*net.TCPConn).SetLinger(0), c.Close() // a reset leaves no socket or conntrack entry in TIME_WAIT
	}
	return err
}

func (m *Monitor) record(node string, err error) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.probed == nil {
		m.probed = map[string]*history{}
	}
	h := cmp.Or(m.probed[node], new(history))
	m.probed[node] = h
	if err == nil {
		*h = history{reached: true}
		return Up
	}
	h.missed, h.refused = h.missed+1, h.refused-1
	if errors.Is(err, syscall.ECONNREFUSED) {
		h.refused = misses
	}
	switch alive, known := m.gossiped(node); {
	case h.missed < misses && (h.reached || !known), !h.reached && alive:
		h.state = Up
	case h.refused > 0:
		h.state = DaemonDown
	default:
		h.state = Down
	}
	return h.state
}
