package timeline

import (
	"errors"
	"slices"
	"strconv"
	"strings"
)

// fact is a question that `timeline get` answers in one line.
type fact struct {
	name, help string
	answer     func(h *history, views []view) (string, error)
}

var facts = []fact{
	{"leader", "the node that a majority of the voters follows", ofLeader(func(l view, _ []view) string { return l.host })},
	{"term", "the term of that leader", ofLeader(func(l view, _ []view) string { return strconv.FormatUint(l.Raft.Term, 10) })},
	{"voters", "the managers that have a vote, running or not", ofLeader(func(l view, _ []view) string {
		return strings.Join(l.Raft.Voters, " ")
	})},
	{"followers", "the voters that follow the leader", ofLeader(func(l view, all []view) string {
		return strings.Join(followers(l, all), " ")
	})},
	{"candidates", "the managers that stand for election now", hosts(func(v view) bool { return v.GetRaft().GetRole() == roleCandidate })},
	{"down", "the hosts whose daemon does not run", hosts(func(v view) bool { return v.status == down })},
	{"stopped-leader", "the last leader whose daemon stopped", func(h *history, _ []view) (string, error) {
		i, err := lastLeaderStop(h)
		if err != nil {
			return "", err
		}
		return h.Changes[i].Host, nil
	}},
	{"first-suspicion", "the node that was first to suspect another after that", first(func(c change) string { return c.Host }, suspicion)},
	{"first-candidate", "the node that was first to stand for election after that",
		first(func(c change) string { return c.Host }, candidacy)},
	{"first-part", "gossip or raft, whichever of these two came first",
		first(func(c change) string { return c.Part }, suspicion, candidacy)},
}

// followers returns the other voters that follow a leader in its term.
func followers(leader view, views []view) (out []string) {
	for _, v := range views {
		r := v.GetRaft()
		follows := r.GetRole() == roleFollower && r.LeaderId == leader.NodeId && r.Term == leader.Raft.Term
		if follows && slices.Contains(leader.Raft.Voters, v.Node) {
			out = append(out, v.host)
		}
	}
	return out
}

// ofLeader asks for a majority, because a leader that is cut off keeps its role for a while.
func ofLeader(f func(leader view, all []view) string) func(*history, []view) (string, error) {
	return func(_ *history, views []view) (string, error) {
		for _, v := range views {
			if v.GetRaft().GetRole() == roleLeader && 1+len(followers(v, views)) > len(v.Raft.Voters)/2 {
				return f(v, views), nil
			}
		}
		return "", errors.New("no manager leads a majority: `timeline` shows what each one does")
	}
}

func hosts(match func(view) bool) func(*history, []view) (string, error) {
	return func(_ *history, views []view) (string, error) {
		var names []string
		for _, v := range views {
			if match(v) {
				names = append(names, v.host)
			}
		}
		if names == nil {
			return "", errors.New("there are none")
		}
		return strings.Join(names, " "), nil
	}
}

func lastLeaderStop(h *history) (int, error) {
	for i, c := range slices.Backward(h.Changes) {
		if c.Kind == leaderStopped {
			return i, nil
		}
	}
	return 0, errors.New("the timeline has no leader whose daemon stopped")
}

// first answers with the first change of some kinds after the last stop of a leader.
func first(f func(change) string, kinds ...kind) func(*history, []view) (string, error) {
	return func(h *history, _ []view) (string, error) {
		i, err := lastLeaderStop(h)
		if err != nil {
			return "", err
		}
		for _, c := range h.Changes[i:] {
			if slices.Contains(kinds, c.Kind) {
				return f(c), nil
			}
		}
		return "", errors.New("that has not happened since the leader stopped")
	}
}
