package upstream

import (
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// Window is the period that Server.Recent covers.
	Window = slots * time.Second
	slots  = 30
	// maxNames is how many names a server's failures are told apart by.
	maxNames = 8
	// maxServers bounds a Tally on a host whose resolvers keep changing.
	maxServers = 16
)

// Outcome is what became of one query to one server.
type Outcome int

// The outcomes.
const (
	Answered   Outcome = iota
	Late               // answered, but so late that the query may have been repeated
	Unanswered         // no answer before the timeout, or before that of a server that was asked later
	Failed             // SERVFAIL, REFUSED or NOTIMP
)

// Counts holds the queries of one server. Late, Unanswered and Failed are separate parts of Queries.
type Counts struct {
	Queries, Late, Unanswered, Failed uint64
	Lost                              uint64 // of Unanswered: no other server answered either
}

func (c *Counts) add(d Counts) {
	*c = Counts{c.Queries + d.Queries, c.Late + d.Late, c.Unanswered + d.Unanswered, c.Failed + d.Failed, c.Lost + d.Lost}
}

// Server is the state of one DNS server. It holds no names of queries.
type Server struct {
	Address       netip.Addr
	Total, Recent Counts
	// Names is how many different names were not answered in time in the Window, up to 8. If it is small, the fault is more
	// likely at the servers of those names.
	Names int
}

type server struct {
	total   Counts
	last    time.Time
	seconds [slots]struct {
		at time.Time
		Counts
	}
	names map[uint64]time.Time // hashes, with their last failure
}

// Tally counts queries by server. The zero value is ready.
type Tally struct {
	mu      sync.Mutex
	seed    maphash.Seed
	servers map[netip.Addr]*server
}

// Count records a query for a name. lost says that the client got no answer from any server.
func (t *Tally) Count(now time.Time, address netip.Addr, name string, o Outcome, lost bool) {
	c := Counts{Queries: 1}
	switch o {
	case Late:
		c.Late = 1
	case Failed:
		c.Failed = 1
	case Unanswered:
		c.Unanswered = 1
		if lost {
			c.Lost = 1
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.server(address)
	slot := &s.seconds[uint64(now.Unix())%slots]
	if age := now.Sub(slot.at); age.Abs() >= time.Second {
		slot.at, slot.Counts = now, Counts{}
	}
	slot.add(c)
	s.total.add(c)
	s.last = now
	if o != Answered {
		s.names[maphash.String(t.seed, name)] = now
		if len(s.names) > maxNames {
			delete(s.names, oldest(s.names, func(at time.Time) time.Time { return at }))
		}
	}
}

func (t *Tally) server(address netip.Addr) *server {
	if t.servers == nil {
		t.servers, t.seed = map[netip.Addr]*server{}, maphash.MakeSeed()
	}
	if t.servers[address] == nil {
		if len(t.servers) == maxServers {
			delete(t.servers, oldest(t.servers, func(s *server) time.Time { return s.last }))
		}
		t.servers[address] = &server{names: map[uint64]time.Time{}}
	}
	return t.servers[address]
}

func oldest[K comparable, V any](m map[K]V, at func(V) time.Time) K {
	return slices.MinFunc(slices.Collect(maps.Keys(m)), func(a, b K) int { return at(m[a]).Compare(at(m[b])) })
}

// Servers returns the servers that were asked, sorted by address.
func (t *Tally) Servers(now time.Time) (out []Server) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, address := range slices.SortedFunc(maps.Keys(t.servers), netip.Addr.Compare) {
		s := t.servers[address]
		x := Server{Address: address, Total: s.total}
		for _, slot := range s.seconds {
			if now.Sub(slot.at) < Window {
				x.Recent.add(slot.Counts)
			}
		}
		for _, at := range s.names {
			if now.Sub(at) < Window {
				x.Names++
			}
		}
		out = append(out, x)
	}
	return out
}
