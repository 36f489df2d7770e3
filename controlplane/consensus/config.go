package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
)

// StreamLayer dials, accepts and authorizes connections between managers. Connections can be idle for a long time
// between elections, so they must detect dead peers, for example with Go's default TCP keepalive. Stop calls Close,
// which must unblock Accept.
type StreamLayer = raft.StreamLayer

// ServerDialer is a StreamLayer that verifies which server answers. Otherwise a manager that now has the address of
// another one would count as both, and two copies of an entry could pass for a majority.
type ServerDialer interface {
	// DialServer connects to the server with an ID. at is the host:port where Raft expects it.
	DialServer(id, at string, timeout time.Duration) (net.Conn, error)
}

// FSM is the replicated state machine. Every manager applies the same commands in the same order. Its methods are
// called from one goroutine at a time.
type FSM interface {
	// Apply applies a command deterministically. Propose returns the result. A result of type error, or a panic,
	// permanently halts Raft on this node, for example when a newer release wrote the command. The command must then
	// have no effect. Report an ordinary refusal as a non-error result.
	Apply(index uint64, command []byte) any
	// Snapshot freezes the state. It has to be fast, because no command is applied meanwhile.
	Snapshot() (Snapshot, error)
	// Restore replaces the whole state, or changes nothing and returns an error.
	Restore(r io.Reader) error
}

// Snapshot is a point-in-time state. WriteTo may run several times, concurrently with Apply, and must always write the
// same bytes. An optional Release() method is called at the end.
type Snapshot interface {
	WriteTo(w io.Writer) (int64, error)
}

// Timing sets Raft's timeouts. The defaults are twice hashicorp/raft's, to suit a busy two-core host.
type Timing struct {
	Heartbeat time.Duration // a follower starts an election after this long without the leader; 0 = 2 s
	Election  time.Duration // an undecided election is repeated after this long; at least Heartbeat; 0 = max(2 s, Heartbeat)
	Lease     time.Duration // a leader steps down after this long without a quorum; at most Heartbeat; 0 = Heartbeat
	// Commit is the idle time, randomized up to double, after which a follower gets an empty AppendEntries. Its
	// response shows which entries it lacks. Lost entries are resent then, or earlier if the follower answers a
	// heartbeat. 0 = min(2 s, Heartbeat).
	Commit time.Duration
}

// Retention sets how much of the log is kept.
type Retention struct {
	Threshold uint64        // entries after which a snapshot is made; 0 = 8192
	Trailing  uint64        // entries kept before a snapshot, for followers that are a little behind; 0 = 10240
	Interval  time.Duration // time between threshold checks, randomized up to double; 0 = 2 min
}

// Disk sets when the disk is too slow for a leader.
type Disk struct {
	Limit  time.Duration // latency limit for one write; 0 = 1 s
	Window time.Duration // how long all writes must exceed Limit, or one must hang; 0 = 10 s
}

// Config configures a Raft.
type Config struct {
	ID      string // node ID; must never change
	Dir     string // holds raft.db and snapshots/; created with mode 0700 if missing
	Address string // advertised host:port
	Stream  StreamLayer
	FSM     FSM

	// Check tests whether FSM.Restore would accept a state, without modifying the FSM. Restore calls it before any
	// change. nil = rely on the backup's checksum.
	Check func(r io.Reader) error
	// Amend is like Check, but may return a state to restore instead of the backup's. It is optional.
	Amend func(r io.Reader) (io.WriterTo, error)
	// ResolveAddress returns the current address of a server, and whether it is known. nil = the addresses that
	// AddNonvoter was called with.
	ResolveAddress func(id string) (address string, ok bool)
	// WantVoter reports whether the leader should promote a non-voter. nil = promote all.
	WantVoter func(id string) bool
	// StabilizeTime is how long a non-voter has to keep up before it is promoted; 0 = 10 s.
	StabilizeTime time.Duration

	Timing    Timing
	Retention Retention
	Disk      Disk
	Log       *slog.Logger // nil = slog.Default()
}

const (
	// maxCommand is the maximum command size in bytes. One message carries up to 64 commands.
	maxCommand = 1 << 20
	// keptSnapshots is the number of snapshots on disk. The older one can replace a corrupt one if the log reaches back
	// to it.
	keptSnapshots = 2
	// lockTimeout is how long Open waits for the lock on raft.db, which an exiting daemon may still hold.
	lockTimeout = 2 * time.Second
	// entriesPerMessage is the maximum number of entries per AppendEntries.
	entriesPerMessage = 64
)

// rpcTimeout returns the timeout of one RPC between managers. It allows for a slow remote disk, but expires soon after
// a partition heals.
func (t Timing) rpcTimeout() time.Duration { return max(5*t.Election/2, 500*time.Millisecond) }

// complete checks a configuration and fills in the defaults.
func (c *Config) complete() error {
	switch {
	case c.ID == "":
		return errors.New("no ID of this node is given")
	case c.Dir == "":
		return errors.New("no directory is given")
	case c.Stream == nil:
		return errors.New("no stream layer is given")
	case c.FSM == nil:
		return errors.New("no FSM is given")
	}
	if err := checkAddress(c.Address); err != nil {
		return fmt.Errorf("the address of this node: %w", err)
	}
	c.Timing.Heartbeat = cmp.Or(c.Timing.Heartbeat, 2*time.Second)
	c.Timing.Election = cmp.Or(c.Timing.Election, max(2*time.Second, c.Timing.Heartbeat))
	c.Timing.Lease = cmp.Or(c.Timing.Lease, c.Timing.Heartbeat)
	c.Timing.Commit = cmp.Or(c.Timing.Commit, min(2*time.Second, c.Timing.Heartbeat))
	c.Retention.Threshold = cmp.Or(c.Retention.Threshold, 8192)
	c.Retention.Trailing = cmp.Or(c.Retention.Trailing, 10240)
	c.Retention.Interval = cmp.Or(c.Retention.Interval, 2*time.Minute)
	c.Disk.Limit = cmp.Or(c.Disk.Limit, time.Second)
	c.Disk.Window = cmp.Or(c.Disk.Window, 10*time.Second)
	c.StabilizeTime = cmp.Or(c.StabilizeTime, 10*time.Second)
	c.Log = cmp.Or(c.Log, slog.Default())
	for _, d := range []struct {
		name string
		d    time.Duration
		min  time.Duration
	}{
		{"Timing.Heartbeat", c.Timing.Heartbeat, 5 * time.Millisecond},
		{"Timing.Election", c.Timing.Election, c.Timing.Heartbeat},
		{"Timing.Lease", c.Timing.Lease, 5 * time.Millisecond},
		{"Timing.Commit", c.Timing.Commit, time.Millisecond},
		{"Retention.Interval", c.Retention.Interval, 5 * time.Millisecond},
		{"Disk.Limit", c.Disk.Limit, time.Millisecond},
		{"Disk.Window", c.Disk.Window, c.Disk.Limit},
		{"StabilizeTime", c.StabilizeTime, time.Millisecond},
	} {
		if d.d < d.min {
			return fmt.Errorf("%s is %v: it has to be at least %v", d.name, d.d, d.min)
		}
	}
	if c.Timing.Lease > c.Timing.Heartbeat {
		return fmt.Errorf("Timing.Lease is %v: it must not be longer than Timing.Heartbeat, which is %v",
			c.Timing.Lease, c.Timing.Heartbeat)
	}
	return os.MkdirAll(c.Dir, 0o700)
}

func checkAddress(address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("%q is not host:port: %w", address, err)
	}
	if host == "" || port == "" || port == "0" {
		return fmt.Errorf("%q lacks a host or a port", address)
	}
	return nil
}

// raftConfig returns the configuration for hashicorp/raft.
func (c *Config) raftConfig() *raft.Config {
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(c.ID)
	rc.HeartbeatTimeout = c.Timing.Heartbeat
	rc.ElectionTimeout = c.Timing.Election
	rc.LeaderLeaseTimeout = c.Timing.Lease
	rc.CommitTimeout = c.Timing.Commit
	rc.MaxAppendEntries = entriesPerMessage
	rc.SnapshotThreshold = c.Retention.Threshold
	rc.TrailingLogs = c.Retention.Trailing
	rc.SnapshotInterval = c.Retention.Interval
	rc.ShutdownOnRemove = false // a removed manager may be promoted again
	rc.NoLegacyTelemetry = true
	rc.Logger = newLogger(c.Log, c.ID)
	return rc
}
