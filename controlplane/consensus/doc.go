// Package consensus replicates a command log across the managers. It wraps hashicorp/raft and raft-boltdb so that a
// failed disk or peer cannot crash the daemon, which must keep forwarding.
//
// A session is one run of hashicorp/raft on an open store. A Raft starts a new session after a disk failure. A machine
// is the caller's FSM plus the index of the last applied log entry. A voter counts toward quorum; a non-voter only
// receives the log.
//
// Differences from plain hashicorp/raft:
//
//   - A disk failure ends only the session. hashicorp/raft panics when it cannot write its term or read a committed
//     entry. This package's stores instead stop that goroutine (runtime.Goexit) and report an error that names the
//     file. The session is reopened with backoff.
//   - Corrupt data is never used. bbolt has no data checksums and panics or faults on bad pages, sometimes on its own
//     goroutines, where the caller cannot recover. Every page is therefore checked before bbolt opens the file.
//     Entries, the term, the vote and snapshot metadata carry checksums. A corruption error names the file and the fix.
//     As the only exception, a corrupt snapshot is moved aside if an older one and the log cover its contents.
//   - Read stays linearizable after a process pause. hashicorp/raft's VerifyLeader counts responses to earlier
//     heartbeats and from non-voters. Here a quorum of voters must answer a heartbeat that was sent after the read.
//   - A leader with a slow disk transfers leadership. A leader with a hung disk stops its heartbeats, because the
//     others would otherwise never start an election.
//   - An idle cluster causes few wakeups. hashicorp/raft has two timers per follower, and each message wakes two
//     managers. Here heartbeats are sent together, less often, and aligned to multiples of their interval (beats.go).
//     Followers get the commit index as soon as it changes (commits.go), so the second timer can be slow. Lost entries
//     are resent when the follower answers. The disk, the servers and the leadership are checked only after an event.
//   - An unknown or frozen peer cannot block Raft's main loop. Reads within a message, especially a snapshot, have a
//     deadline.
//
// Files in the directory:
//
//   - raft.db: the log, term and vote; locked while in use
//   - snapshots/: one directory per snapshot
//   - set-aside/: the last corrupt snapshot that was not needed
//   - restore-*.tmp: exists while Restore runs
//   - probe-*.tmp: exists briefly before a session is reopened
//   - raft.db.new: exists while Recover runs
//   - raft.db.damaged: a database that Recover could read only in part
//
// Concurrency: Raft is safe for concurrent use. The FSM is called from one goroutine at a time. Goroutines:
//
//   - "supervise", one per Raft, opens and closes sessions. Stop waits for it.
//   - "accept", one per Raft, passes connections from Config.Stream to the session. It ends when Stop closes the
//     stream.
//   - Each session runs "observe" (leadership changes), "beat" (heartbeats), "commits" (commit index and lost entries),
//     "autopilot" (promotion of non-voters), "disk watch" (write latency) and "verify" (heartbeat rounds for Read). All
//     except "beat" sleep until there is work. "commits" starts a short-lived goroutine per follower, and "verify" one
//     per voter and round.
//   - Each Propose and configuration change has a goroutine that waits for hashicorp/raft's future. A shutdown race can
//     leave the future unanswered and leak the goroutine, so closing a session first waits for pending calls.
//   - Each database call runs in its own goroutine. If bbolt panicked with a lock held, goroutines that wait for the
//     lock leak with the database until the process exits.
//   - The goroutines of hashicorp/raft and its NetworkTransport end with the session.
//
// The package must not import gossip, identity or state. Package controlplane connects them.
package consensus
