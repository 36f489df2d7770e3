package swarm

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/membership"
	"github.com/overlayd/overlayd/controlplane"
)

func at(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }

func up(name string, addresses ...netip.Addr) membership.Member {
	return membership.Member{ID: name, Name: name, Addresses: addresses, Unlisted: time.Hour}
}

func down(name string, addresses ...netip.Addr) membership.Member {
	m := up(name, addresses...)
	m.Down = time.Minute
	return m
}

// Each case has the leader as one more member and node.
func TestMatches(t *testing.T) {
	type (
		members = []membership.Member
		matches = map[string]match
		answers = map[string]answer
	)
	worker, manager := node{id: "A", address: at(2), ready: true, plugin: true}, node{id: "A", address: at(2), ready: true, manager: true}
	dead, next := node{id: "A", hostname: "A.example.com", address: at(2)}, node{id: "B", address: at(2), ready: true}
	known, a := matches{"a": {"A", claimed, at(2)}}, members{up("a", at(2))}
	for name, c := range map[string]struct {
		nodes   []node
		members members
		matches matches
		answers answers
		want    string // the matches with their proof, the steps, and the number of obstacles
	}{
		"a new worker":                           {[]node{worker}, a, nil, answers{"a": {node: "A"}}, "a:A1 [] 0"},
		"no answer yet":                          {[]node{worker}, a, nil, nil, "[] 1"},
		"the NAT gateway of a node":              {[]node{worker}, a, nil, answers{"a": {}}, "[] 1"},
		"a host of another Swarm":                {nil, a, nil, answers{"a": {node: "X"}}, "[] 0"},
		"a claim to be a manager":                {[]node{manager}, a, nil, answers{"a": {node: "A"}}, "a:A0 [] 1"},
		"a claim to be the leader":               {nil, a, nil, answers{"a": {node: "L"}}, "[] 0"},
		"promoted, before the proof":             {[]node{manager}, a, known, answers{"a": {node: "A"}}, "a:A1 [] 1"},
		"promoted":                               {[]node{manager}, a, matches{"a": {"A", proven, at(2)}}, nil, "a:A2 [promote a] 0"},
		"removed":                                {nil, a, known, answers{"a": {node: "A"}}, "a:A1 [remove a] 0"},
		"left the Swarm, and still listed":       {[]node{dead}, a, known, answers{"a": {}}, "a:A1 [] 0"},
		"joined the Swarm again":                 {[]node{next}, a, known, answers{"a": {node: "B"}}, "a:B1 [] 0"},
		"left the cluster":                       {[]node{worker}, nil, known, nil, "[] 1"},
		"replaced at its address":                {[]node{dead, next}, members{down("a"), up("b", at(2))}, known, answers{"b": {node: "B"}}, "a:A1 b:B1 [] 0"},
		"lost its data directory":                {[]node{worker}, members{down("a"), up("b", at(2))}, known, answers{"b": {node: "A"}}, "a:0 b:A1 [remove a] 0"},
		"a claim to a rebooting host's node":     {[]node{dead}, members{down("a", at(2)), up("b", at(3))}, known, answers{"b": {node: "A"}}, "a:A1 [] 0"},
		"an older release":                       {[]node{dead, next}, a, nil, answers{"a": {outdated: true}}, "a:B0 [] 0"},
		"an older release, two nodes behind NAT": {[]node{worker, next}, a, nil, answers{"a": {outdated: true}}, "[] 1"},
		"dead before the opt-in":                 {[]node{dead}, members{down("a", at(2))}, nil, nil, "a:A0 [] 0"},
		"a dead stranger at a node's address":    {[]node{dead, next}, members{down("x", at(2))}, nil, nil, "[] 0"},
		"a new address":                          {[]node{worker}, members{down("a", at(3))}, matches{"a": {"A", claimed, at(3)}}, nil, "a:A1 [renumber a] 0"},
		"an underlay of its own":                 {[]node{worker}, members{up("a", at(3))}, nil, answers{"a": {node: "A"}}, "a:A1 [] 0"},
		"moved by the operator":                  {[]node{worker}, members{up("a", at(3))}, known, nil, "a:A1 [] 0"},
	} {
		s := snapshot{
			nodes:   map[string]node{"L": {id: "L", manager: true, ready: true}},
			members: append(members{{ID: "l", Name: "l", Manager: true, Voter: true, Self: true}}, c.members...), matches: matches{},
		}
		for _, n := range c.nodes {
			s.nodes[n.id] = n
		}
		maps.Copy(s.matches, c.matches)
		prove(s.matches, "l", "L")
		for _, m := range c.members {
			if _, answered := c.answers[m.ID]; answered && !s.doubtful(m) {
				t.Errorf("%s: %s would not be asked", name, m.ID)
			}
		}
		s.matches = s.rematch(c.answers)
		var got strings.Builder
		for _, id := range slices.Sorted(maps.Keys(s.matches)) {
			if id != "l" {
				fmt.Fprintf(&got, "%s:%s%d ", id, s.matches[id].Node, s.matches[id].Proof)
			}
		}
		if fmt.Fprint(&got, membership.Plan(s.list(), s.members), len(s.obstacles())); got.String() != c.want {
			t.Errorf("%s: got %q, want %q", name, &got, c.want)
		}
		if again := s.rematch(c.answers); !maps.Equal(again, s.matches) {
			t.Errorf("%s: %v becomes %v", name, s.matches, again)
		}
	}
}

func TestProofBeatsClaims(t *testing.T) {
	matches := map[string]match{"liar": {Node: "A", Proof: claimed}}
	if prove(matches, "a", "A"); !maps.Equal(matches, map[string]match{"liar": {}, "a": {Node: "A", Proof: proven}}) {
		t.Error(matches)
	}
}

func TestSuccessors(t *testing.T) {
	matches := map[string]match{"l": {Node: "L", Proof: proven}, "a": {Node: "A"}, "b": {Node: "B", Proof: claimed}, "c": {Node: "C", Proof: claimed}}
	members := []membership.Member{{ID: "l", Name: "l", Manager: true, Voter: true, Self: true}, up("a"), up("b"), up("c")}
	if got := fmt.Sprint(membership.Plan(successors(matches, []string{"A", "C"}), members)); got != "[promote c]" {
		t.Error(got)
	}
}

func TestRenumbered(t *testing.T) {
	type addrs = []netip.Addr
	six := netip.MustParseAddr("2001:db8::1")
	for name, c := range map[string]struct {
		choice    controlplane.Choice
		has, want addrs
		fails     bool
	}{
		"lost":               {controlplane.Choice{Stated: addrs{at(1), six}}, addrs{at(2), six}, addrs{at(2), six}, false},
		"still there":        {controlplane.Choice{Stated: addrs{at(1)}}, addrs{at(1), at(2)}, nil, false},
		"derived":            {controlplane.Choice{Derived: true}, addrs{at(2)}, nil, false},
		"the VPN has failed": {controlplane.Choice{Stated: addrs{at(1)}}, nil, nil, true},
	} {
		got, err := renumbered(c.choice, at(2), func(a netip.Addr) bool { return slices.Contains(c.has, a) })
		if !slices.Equal(got, c.want) || (err != nil) != c.fails {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}
