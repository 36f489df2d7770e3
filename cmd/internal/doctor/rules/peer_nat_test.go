package rules

import (
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
)

func TestPeerBehindNAT(t *testing.T) {
	router := ip("203.0.113.9")
	observed := func(s snap, state string, contact facts.Contact) *facts.Daemon {
		d := withPeer(s).Daemon
		d.Paths[0].Candidates[0].State = "unanswered"
		d.Paths[0].Candidates = append(d.Paths[0].Candidates, vtep.CandidateStatus{Remote: router, Origin: "observed", State: state})
		d.Nodes[other] = facts.Node{Name: "h2", Contact: contact}
		return d
	}
	check(t,
		row{"the peer", func(s snap) {
			drop := facts.Drop{Reason: "vtep_unknown", Count: 20, Last: s.Time}
			for i := range 20 {
				drop.Samples = append(drop.Samples, facts.DropSample{Peer: router, Time: s.Time.Add(-time.Duration(i) * time.Second)})
			}
			observed(s, "unanswered", facts.Silent).Drops = []facts.Drop{drop}
		}, "loss nat", "come from 203.0.113.9"},
		row{"this host", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "unanswered"
			d.Nodes[other], d.NAT = facts.Node{Name: "h2", Contact: facts.Answers}, router
		}, "loss nat", "sees it as 203.0.113.9"},
		row{"this host, behind a filter", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "unanswered"
			d.Nodes[other], d.Filtered = facts.Node{Name: "h2", Contact: facts.Answers}, ip("2001:db8:12::10")
		}, "loss nat", "admits only replies"},
		row{"a host behind 1:1 NAT has failed", func(s snap) { observed(s, "lost", facts.Silent) }, "loss node_down", "down or disconnected"},
		row{"1:1 NAT with a closed port", func(s snap) { observed(s, "unanswered", facts.Answers) }, "loss vxlan_port", "4789 is closed"},
	)
}

func TestRelayedPeer(t *testing.T) {
	relay, home := ip("192.0.2.9"), addr.Placeholder(1)
	relayed := func(s snap, direct string) *vtep.PathStatus {
		d := withPeer(s).Daemon
		d.Nodes[other], d.Nodes[relay] = facts.Node{Name: "h2", Alive: true}, facts.Node{Name: "vps", Alive: true}
		p := &d.Paths[0]
		p.Candidates[0].State, p.Candidates[0].Chosen = direct, false
		p.Candidates = append(p.Candidates, vtep.CandidateStatus{Remote: relay, Relay: relay, State: "reachable", Chosen: true})
		p.Remote, p.Relay, p.Why = relay, relay, "the direct path no longer answers probes"
		return p
	}
	withoutPath := func(s snap, n facts.Node) {
		d := withPeer(s).Daemon
		d.Nodes[home] = n
		d.Paths = append(d.Paths, vtep.PathStatus{Peer: home, Remote: home, Candidates: []vtep.CandidateStatus{{Remote: home, State: "no route"}}})
	}
	check(t,
		row{"a broken path", func(s snap) { relayed(s, "lost") }, "risk relayed", "vps (192.0.2.9) relays the traffic"},
		row{"a direct path is about to be used", func(s snap) { relayed(s, "reachable") }, "", ""},
		row{"both are behind NAT", func(s snap) {
			p := relayed(s, "unanswered")
			p.Peer, p.Port = home, 4789
		}, "", ""},
		row{"no path to a live node", func(s snap) {
			withoutPath(s, facts.Node{Name: "home", Contact: facts.Answers})
		}, "loss nat", "neither a direct path"},
		row{"that node is down", func(s snap) {
			withoutPath(s, facts.Node{Name: "home", Contact: facts.Silent, Down: true})
		}, "loss node_down", "down or disconnected"},
	)
}

func TestPeerOverTLS(t *testing.T) {
	overTLS := func(s snap, udp string, c vtep.CandidateStatus) {
		d := withPeer(s).Daemon
		d.Nodes[other] = facts.Node{Name: "h2", Alive: true}
		p := &d.Paths[0]
		p.Candidates[0].State, p.Candidates[0].Chosen = udp, false
		c.Remote, c.Chosen = other, true
		p.Candidates, p.TLS, p.Relay = append(p.Candidates, c), true, c.Relay
	}
	connection := vtep.CandidateStatus{Origin: "tls", State: "reachable"}
	check(t,
		row{"UDP has never passed", func(s snap) { overTLS(s, "unanswered", connection) }, "risk udp_blocked", "UDP port 4789"},
		row{"UDP passes no more", func(s snap) { overTLS(s, "lost", connection) }, "risk udp_blocked", "a TLS connection carries"},
		row{"UDP is about to be used", func(s snap) { overTLS(s, "reachable", connection) }, "", ""},
		row{"the path to the relay has the finding", func(s snap) {
			overTLS(s, "lost", vtep.CandidateStatus{Origin: "relay", Relay: ip("192.0.2.9"), State: "reachable"})
		}, "", ""},
		row{"the connection is lost too", func(s snap) {
			overTLS(s, "unanswered", vtep.CandidateStatus{Origin: "tls", State: "lost"})
		}, "loss vxlan_port", "4789 is closed"},
	)
}

// A node behind NAT has addresses that never answer. They must not hide the loss of its path.
func TestSilenceBehindNAT(t *testing.T) {
	private := vtep.CandidateStatus{Port: 4789, State: "unanswered"}
	for _, path := range []vtep.CandidateStatus{{Port: 40000}, {Relay: netip.MustParseAddr("192.0.2.1")}} {
		for _, state := range []string{"unanswered", "reachable", "lost"} {
			path.Chosen, path.State = true, state
			if got := Silence([]vtep.CandidateStatus{private, path}); (got != "") != (state == "lost") {
				t.Errorf("%+v: %q", path, got)
			}
		}
	}
}
