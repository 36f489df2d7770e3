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

// transport is a NetworkTransport that records the answers of followers, because hashicorp/raft does not report how
// far each of them is.
type transport struct {
	*raft.NetworkTransport
	stream *sessionStream
	where  func(id string) (address string, ok bool) // see Config.ResolveAddress; nil = only the addresses that Raft has
	log    hclog.Logger
	hasty  time.Duration // a message that fails sooner than this was sent on a dead connection
	muted  atomic.Bool   // no entries and no heartbeats are sent, because the disk hangs
	cut    atomic.Bool   // the same, for good, because the session has failed

	mu      sync.Mutex
	peers   map[raft.ServerID]progress
	telling map[string]bool // IDs of servers that are getting the commit index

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

// progress is what the leader of a term knows of a follower.
type progress struct {
	term    uint64
	match   uint64    // the follower holds the log up to this index
	told    uint64    // and knows that it is committed up to this index
	missed  bool      // it did not accept the last entries that were sent
	contact time.Time // of the last answer that recognised the leader
}

func newTransport(s *sessionStream, timeout time.Duration, resolve func(string) (string, bool), log hclog.Logger) *transport {
	c := &raft.NetworkTransportConfig{
		Stream:  s,
		MaxPool: poolSize,
		// One message at a time: answers to pipelined ones would pass the transport by, and the log is short.
		MaxRPCsInFlight:         1,
		Timeout:                 timeout,
		Logger:                  log,
		MsgpackUseNewTimeFormat: true,
	}
	t := &transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(c), stream: s, where: resolve, log: log, hasty: timeout / 10,
		peers: map[raft.ServerID]progress{}, telling: map[string]bool{}, news: loop.NewSignal(), back: loop.NewSignal(),
	}
	s.dialled = t.forget
	return t
}

// at returns the present address of a server, with its ID as named has it. Connections are kept by that name, so a
// connection to one server is never used for another that now has its address.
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
func (t *transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse) error {
	return t.NetworkTransport.RequestPreVote(id, t.at(id, to), q, a)
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, a *raft.TimeoutNowResponse) error {
	return t.NetworkTransport.TimeoutNow(id, t.at(id, to), q, a)
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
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
				p.match, p.told, p.missed = max(p.match, match), max(p.told, min(match, q.LeaderCommitIndex)), false
			default:
				if a.LastLog < p.match {
					t.log.Error("a manager lost log entries that it had confirmed, as happens when its disk is put back to an older state; sending them again. Do not put back disks of managers: remove the manager, and let it join again", "id", id, "confirmed", p.match, "has", a.LastLog)
				}
				p.match, p.missed = 0, true
			}
		})
	}
	return err
}

// send sends a message. If one with entries fails quickly on an existing connection, that may have died unnoticed, as
// when the other process restarted, so send tries again at once. Otherwise hashicorp/raft repeats the message when
// the other server answers a heartbeat, or after Timing.Commit.
func (t *transport) send(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
	for tries := 1; ; tries++ {
		if t.muted.Load() || t.cut.Load() {
			return errMuted
		}
		begin := time.Now()
		err := t.NetworkTransport.AppendEntries(id, t.at(id, to), q, a)
		// The error does not show that a deadline has passed, because the decoder keeps only its text.
		if err == nil || len(q.Entries) == 0 || tries > poolSize || errors.Is(err, errNoConnection) || time.Since(begin) > t.hasty {
			return err
		}
	}
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.muted.Load() || t.cut.Load() {
		return errMuted
	}
	if err := t.NetworkTransport.InstallSnapshot(id, t.at(id, to), q, a, data); err != nil {
		t.note(id, q.Term, func(p *progress) { p.missed = true })
		return err
	}
	if a.Success && a.Term == q.Term {
		t.answered(id, q.Term, func(p *progress) {
			p.match, p.told, p.missed = max(p.match, q.LastLogIndex), max(p.told, q.LastLogIndex), false
		})
	}
	return nil
}

// answered records an answer that recognised the leader of a term, and what else it says.
func (t *transport) answered(id raft.ServerID, term uint64, says func(*progress)) {
	t.note(id, term, func(p *progress) {
		says(p)
		p.contact = time.Now()
		if p.told < p.match {
			t.news.Notify()
		}
	})
}

// note changes the record of a follower in a term, unless there is one of a later term.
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

// of returns the record of a follower in a term.
func (t *transport) of(id string, term uint64) progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peers[raft.ServerID(id)]; p.term == term {
		return p
	}
	return progress{}
}

// request returns what all messages of the leader of a term begin with.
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
