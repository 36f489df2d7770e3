package consensus

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

var errMuted = errors.New("this node has paused because its disk hangs or has failed")

// transport wraps NetworkTransport to track each follower's progress, which hashicorp/raft does not expose.
type transport struct {
	*raft.NetworkTransport
	stream      *sessionStream
	where       func(id string) (address string, ok bool) // see Config.ResolveAddress; nil = only the addresses that Raft has
	log         hclog.Logger
	staleWithin time.Duration // a message that fails sooner than this was sent on a dead connection
	muted       atomic.Bool   // no entries and no heartbeats are sent, because the disk hangs
	cut         atomic.Bool   // like muted, but permanent, because the session has failed

	mu        sync.Mutex
	peers     map[raft.ServerID]progress
	notifying map[string]bool // IDs of servers that are getting the commit index

	news loop.Signal // the commit index may have to be sent
	back loop.Signal // a follower that may lack entries answers again
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

// poolSize is how many connections to each other manager stay open: for heartbeats, entries, reads and commits.
const poolSize = 4

// progress is a follower's replication state in one term.
type progress struct {
	term      uint64
	match     uint64    // the follower holds the log up to this index
	committed uint64    // the commit index that the follower has received
	missed    bool      // it did not accept the last entries that were sent
	contact   time.Time // time of the last response that accepted this leader
}

func newTransport(s *sessionStream, timeout time.Duration, resolve func(string) (string, bool), log hclog.Logger) *transport {
	c := &raft.NetworkTransportConfig{
		Stream:  s,
		MaxPool: poolSize,
		// Disable pipelining, whose responses would bypass this wrapper. The log is short, so it gains little.
		MaxRPCsInFlight:         1,
		Timeout:                 timeout,
		Logger:                  log,
		MsgpackUseNewTimeFormat: true,
	}
	t := &transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(c), stream: s, where: resolve, log: log, staleWithin: timeout / 10,
		peers: map[raft.ServerID]progress{}, notifying: map[string]bool{}, news: loop.NewSignal(), back: loop.NewSignal(),
	}
	s.dialled = t.forget
	return t
}

// at returns a server's current address with its ID appended. The connection pool uses this key, so a connection is
// never reused for another server that took over the address.
func (t *transport) at(id raft.ServerID, to raft.ServerAddress) raft.ServerAddress {
	return named(string(id), t.resolve(id, to))
}

func (t *transport) resolve(id raft.ServerID, to raft.ServerAddress) raft.ServerAddress {
	if t.where != nil {
		if a, ok := t.where(string(id)); ok {
			return raft.ServerAddress(a)
		}
	}
	return to
}

// EncodePeer implements raft.Transport.
func (t *transport) EncodePeer(id raft.ServerID, to raft.ServerAddress) []byte {
	return []byte(t.resolve(id, to))
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, a *raft.RequestVoteResponse) error {
	return t.NetworkTransport.RequestVote(id, t.at(id, to), q, a)
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse,
) error {
	return t.NetworkTransport.RequestPreVote(id, t.at(id, to), q, a)
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, a *raft.TimeoutNowResponse) error {
	return t.NetworkTransport.TimeoutNow(id, t.at(id, to), q, a)
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	beat := q.PrevLogEntry == 0 && len(q.Entries) == 0
	err := t.send(id, to, q, a)
	switch {
	case err != nil && !beat:
		t.note(id, q.Term, func(p *progress) { p.missed = true })
	case err == nil && a.Term == q.Term:
		t.answered(id, q.Term, func(p *progress) {
			match := q.PrevLogEntry + uint64(len(q.Entries))
			switch {
			case beat && p.missed && a.Success:
				p.missed = false
				t.back.Notify()
			case beat:
			case a.Success:
				p.match, p.committed, p.missed = max(p.match, match), max(p.committed, min(match, q.LeaderCommitIndex)), false
			default:
				if a.LastLog < p.match {
					t.log.Error("a manager lost log entries that it had confirmed, probably because its disk was rolled back; "+
						"sending them again. Do not roll back a manager's disk: remove the manager, and let it join again",
						"id", id, "confirmed", p.match, "has", a.LastLog)
				}
				p.match, p.missed = 0, true
			}
		})
	}
	return err
}

// send sends an AppendEntries. If one with entries fails quickly on a pooled connection, the connection is probably
// stale, for example after a peer restart, so send retries immediately. Otherwise hashicorp/raft retries after the next
// heartbeat response or after Timing.Commit.
func (t *transport) send(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
	for tries := 1; ; tries++ {
		if t.muted.Load() || t.cut.Load() {
			return errMuted
		}
		begin := time.Now()
		err := t.NetworkTransport.AppendEntries(id, t.at(id, to), q, a)
		if err == nil {
			return nil
		}
		// The error does not show that a deadline has passed, because the decoder keeps only its text.
		probablyStale := !errors.Is(err, errNoConnection) && time.Since(begin) <= t.staleWithin
		if !probablyStale || len(q.Entries) == 0 || tries > poolSize {
			return err
		}
	}
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse, data io.Reader,
) error {
	if t.muted.Load() || t.cut.Load() {
		return errMuted
	}
	if err := t.NetworkTransport.InstallSnapshot(id, t.at(id, to), q, a, data); err != nil {
		t.note(id, q.Term, func(p *progress) { p.missed = true })
		return err
	}
	if a.Success && a.Term == q.Term {
		t.answered(id, q.Term, func(p *progress) {
			p.match, p.committed, p.missed = max(p.match, q.LastLogIndex), max(p.committed, q.LastLogIndex), false
		})
	}
	return nil
}

// answered records a response that accepted the leader of term, and updates the follower's progress with says.
func (t *transport) answered(id raft.ServerID, term uint64, says func(*progress)) {
	t.note(id, term, func(p *progress) {
		says(p)
		p.contact = time.Now()
		if p.committed < p.match {
			t.news.Notify()
		}
	})
}

// note updates a follower's progress for term. It ignores an outdated term.
func (t *transport) note(id raft.ServerID, term uint64, change func(*progress)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[id]
	if p.term > term {
		return
	}
	if p.term < term {
		p = progress{term: term}
	}
	change(&p)
	t.peers[id] = p
}

// dropProgress deletes the record of a former follower. It has deleted its log, so what it confirmed no longer holds.
func (t *transport) dropProgress(id raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.peers, id)
}

// of returns the record of a follower in a term.
func (t *transport) of(id string, term uint64) progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peers[raft.ServerID(id)]; p.term == term {
		return p
	}
	return progress{}
}

// request returns an empty AppendEntries request from the leader of term.
func (t *transport) request(self string, term uint64) *raft.AppendEntriesRequest {
	me := t.EncodePeer(raft.ServerID(self), t.LocalAddr())
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: me},
		Term:      term,
	}
}

// heartbeat asks a server whether it still recognises this node as the leader of a term.
func (t *transport) heartbeat(self, id, to string, term uint64) (bool, error) {
	q := t.request(self, term)
	var a raft.AppendEntriesResponse
	if err := t.AppendEntries(raft.ServerID(id), raft.ServerAddress(to), q, &a); err != nil {
		return false, err
	}
	return a.Success && a.Term == term, nil
}

// Close implements raft.WithClose. It may be called more than once.
func (t *transport) Close() error {
	err := t.NetworkTransport.Close()
	return errors.Join(err, t.stream.Close())
}
