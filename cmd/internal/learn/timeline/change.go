package timeline

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The parts of a node that can change.
const (
	partDaemon = "daemon"
	partRaft   = "raft"
	partGossip = "gossip"
)

// Roles and gossip states, as the API has them.
const (
	roleLeader    = "leader"
	roleFollower  = "follower"
	roleCandidate = "candidate"
	roleStopped   = "stopped"

	stateAlive   = "alive"
	stateSuspect = "suspect"
	stateDead    = "dead"
	stateLeft    = "left"
)

// kind marks the changes that facts are derived from.
type kind string

const (
	leaderStopped kind = "leader-stopped" // the daemon of a leader ended
	candidacy     kind = "candidacy"
	suspicion     kind = "suspicion"
)

// change is one line of the timeline.
type change struct {
	Seq  int       `json:"seq"` // counts from 1, in the order of recording
	At   time.Time `json:"at"`
	Host string    `json:"host"`
	Part string    `json:"part"`
	Kind kind      `json:"kind,omitempty"`
	Text string    `json:"text"`
}

// sample is the result of one poll.
type sample struct {
	began, ended time.Time
	views        []view
}

// differ finds the changes of one host between two polls.
type differ struct {
	old, new view      // old has no status at the first poll
	earliest time.Time // when the earlier poll began
	from, to time.Time // when the two polls ended
	changes  []change
}

// diff returns what changed between two polls, ordered by time. At the first poll, old has no views.
func diff(old, new sample) []change {
	var all []change
	for i, v := range new.views {
		d := differ{new: v, earliest: old.began, from: old.ended, to: new.ended}
		if old.views != nil {
			d.old = old.views[i]
		}
		d.daemon()
		if d.new.status == running {
			d.raft()
			d.gossip()
		}
		all = append(all, d.changes...)
	}
	sortByTime(all)
	return all
}

func sortByTime(changes []change) {
	slices.SortStableFunc(changes, func(a, b change) int { return a.At.Compare(b.At) })
}

func (d *differ) add(at time.Time, part string, k kind, format string, args ...any) {
	d.changes = append(d.changes, change{At: at, Host: d.new.host, Part: part, Kind: k, Text: fmt.Sprintf(format, args...)})
}

// when returns the daemon's timestamp if it lies between the polls. An older one belongs to an earlier change.
func (d *differ) when(t *timestamppb.Timestamp) time.Time {
	if at := t.AsTime(); at.After(d.earliest) && at.Before(d.to) {
		return at
	}
	return d.to
}

// daemon dates its changes at the earlier poll, so that they come before their effects.
func (d *differ) daemon() {
	switch was, is := d.old.status, d.new.status; {
	case was == is || was == "" && is == running:
	case is == down && d.old.GetRaft().GetRole() == roleLeader:
		d.add(d.from, partDaemon, leaderStopped, "stops; it was the leader")
	case is == down:
		d.add(d.from, partDaemon, "", "stops")
	case is == silent:
		d.add(d.from, partDaemon, "", "does not answer")
	case was == down:
		d.add(d.from, partDaemon, "", "starts")
	case is == outside:
		d.add(d.from, partDaemon, "", "is in no cluster")
	case was == outside:
		d.add(d.from, partDaemon, "", "is in a cluster")
	default:
		d.add(d.from, partDaemon, "", "answers again")
	}
}

func (d *differ) raft() {
	was, is := d.old.GetRaft(), d.new.GetRaft()
	if is == nil {
		if was != nil {
			d.add(d.to, partRaft, "", "is no longer a manager")
		}
		return
	}
	if was.GetRole() == roleLeader && is.Role != roleLeader {
		d.add(d.from, partRaft, "", "steps down as leader")
	}
	// The role does not show a candidacy that began and ended between two polls.
	if at := is.LastCandidacy.AsTime(); at.After(was.GetLastCandidacy().AsTime()) && (was != nil || at.After(d.earliest)) {
		d.add(d.when(is.LastCandidacy), partRaft, candidacy, "has no leader and stands for election")
	}
	if alone := []string{d.new.Node}; d.old.status != "" && slices.Equal(is.Voters, alone) && !slices.Equal(was.GetVoters(), alone) {
		d.add(d.to, partRaft, "", "is the only voter")
	}
	same := was.GetRole() == is.Role && was.GetTerm() == is.Term && was.GetLeader() == is.Leader
	switch at := d.when(is.RoleSince); {
	case same:
	case is.Role == roleLeader:
		d.add(at, partRaft, "", "leads in term %d", is.Term)
	case is.Role == roleFollower && is.Leader != "":
		// A candidate becomes a follower with its vote, which is before it knows the winner.
		d.add(d.to, partRaft, "", "follows %s in term %d", is.Leader, is.Term)
	case is.Role == roleStopped && was != nil:
		d.add(at, partRaft, "", "stops")
	}
	if is.Role != roleLeader {
		return // the followers would repeat what the leader says
	}
	if was != nil && is.CommitIndex > was.CommitIndex {
		d.add(d.to, partRaft, "", "commits the log up to entry %d", is.CommitIndex)
	}
	if was != nil && !slices.Equal(was.Voters, is.Voters) {
		d.add(d.to, partRaft, "", "counts the votes of %s", strings.Join(is.Voters, ", "))
	}
}

func (d *differ) gossip() {
	for _, p := range d.new.Peers {
		was := ""
		if i := slices.IndexFunc(d.old.GetPeers(), func(x *overlaydv1.GossipPeer) bool { return x.Id == p.Id }); i >= 0 {
			was = d.old.Peers[i].State
		}
		switch at := d.when(p.Since); {
		case p.State == was:
		case p.State == stateSuspect:
			d.add(at, partGossip, suspicion, "suspects %s", p.Name)
		case p.State == stateDead:
			d.add(at, partGossip, "", "declares %s dead", p.Name)
		case p.State == stateLeft:
			d.add(at, partGossip, "", "learns that %s has left", p.Name)
		case p.State == stateAlive && (was == stateSuspect || was == stateDead || was == stateLeft):
			d.add(at, partGossip, "", "hears from %s again", p.Name)
		}
	}
}
