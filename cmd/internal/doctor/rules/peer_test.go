package rules

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// withPeer adds a daemon with the network blue, to which the other host is a healthy peer.
func withPeer(s snap) snap {
	at := []vtep.CandidateStatus{{Remote: other, Local: ip("192.0.2.1"), State: "reachable", PathMTU: 1500, Chosen: true}}
	s.Daemon = &facts.Daemon{
		Port: 4789, Addresses: []netip.Addr{at[0].Local}, Networks: []facts.DaemonNetwork{{Name: "blue", MTU: 1450, MTUDerived: true}},
		Nodes: map[netip.Addr]facts.Node{other: {Name: "h2", Alive: true, ControlPort: 7789, GossipPort: 7790}},
		Paths: []vtep.PathStatus{{
			Peer: other, Remote: other, Local: at[0].Local, Device: "eth0", UnderlayMTU: 1500, PathMTU: 1500, OverlayMTU: 1450,
			Learned: vtep.LearnedProbe, Settled: true, Networks: []string{"blue"}, Candidates: at,
		}},
	}
	return s
}

func TestPeerSymptoms(t *testing.T) {
	check(t,
		row{"healthy", func(s snap) { withPeer(s).Tested = time.Time{} }, "", ""},
		row{"closed on the way", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
		}, "loss vxlan_port", "UDP port 4789 is closed"},
		row{"own firewall", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			s.Host.Firewall = recorded("vxlan_closed")
		}, "loss vxlan_port", "rule 2 of chain INPUT"},
		row{"own routing rule", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			s.Remotes[other].ByRule, s.Remotes[other].Route.Device = true, "vpn0"
		}, "loss peer", "a routing rule sends its VXLAN|on vpn0|port 4789"},
		row{"a routing rule that works", func(s snap) {
			withPeer(s).Tested = time.Time{}
			s.Remotes[other].ByRule = true
		}, "", ""},
		row{"stopped", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			d.Nodes[other] = facts.Node{Name: "h2", Down: true, Contact: facts.Refuses}
		}, "loss node_down", "does not run"},
		row{"a leader that others reach", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			d.Nodes[other] = facts.Node{Name: "h2", Alive: true, Contact: facts.Silent, Leads: true}
		}, "loss node_down", "still reaches the leader h2"},
		row{"uplink down", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			d.Nodes[other], s.Host.Link(eth0).Carrier = facts.Node{Name: "h2", Down: true, Contact: facts.Silent}, false
		}, "loss peer", "eth0 has no carrier"},
		row{"down on the link", func(s snap) {
			withPeer(s)
			s.Daemon.Paths[0].Candidates[0].State, s.Daemon.Nodes[other] = "lost", facts.Node{Name: "h2", Down: true, Contact: facts.Silent}
			s.Host.Neighbors = append(s.Host.Neighbors, facts.Neighbor{Link: eth0, Address: other, State: unix.NUD_FAILED})
		}, "loss node_down", "down or disconnected"},
		row{"a mask that is too wide", func(s snap) {
			withPeer(s)
			s.Daemon.Paths[0].Candidates[0].State, s.Daemon.Nodes[other] = "lost", facts.Node{Name: "h2", Down: true, Contact: facts.Silent}
			s.Host.Neighbors = append(s.Host.Neighbors, facts.Neighbor{Link: eth0, Address: other, State: unix.NUD_FAILED})
			s.Host.Link(eth0).Addresses = []netip.Prefix{prefix("192.0.2.1/31"), prefix("192.0.2.200/24")}
		}, "loss peer", "route to 192.0.2.0/24|192.0.2.1/31"},
		row{"routed elsewhere", func(s snap) {
			withPeer(s)
			s.Daemon.Paths[0].Candidates[0].State, s.Daemon.Nodes[other] = "lost", facts.Node{Name: "h2", Down: true, Contact: facts.Silent}
			s.Remotes[other].Route.Index = cni0
		}, "loss peer", "by cni0, although"},
		row{"outside", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Candidates[0].State = "lost"
			d.Outside = map[netip.Addr]facts.Cause{other: {Problem: "the route to {peers} leaves wg0"}}
		}, "loss outside_underlay", "to h2"},
		row{"shaped", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].Loss, s.Host.Link(eth0).Shaper = pathmtu.Loss{Sent: 2048, Lost: 200}, facts.Shaper{Kind: "tbf", Drops: 9}
		}, "loss path_loss", "tbf qdisc of eth0"},
		row{"black hole", func(s snap) {
			d := withPeer(s).Daemon
			d.Paths[0].PathMTU, d.Paths[0].Candidates[0].Untold = 1400, true
		}, "risk icmp_filtered", "ip route replace 192.0.2.2 dev eth0 mtu 1400"},
	)
}

func TestPeerThatFailsTheTest(t *testing.T) {
	failed := func(confirmed time.Duration, state string, contact facts.Contact) func(snap) {
		return func(s snap) {
			d := withPeer(s).Daemon
			d.Nodes[other] = facts.Node{Name: "h2", Alive: true, Contact: contact}
			d.Paths[0].Tests = []pathmtu.TestResult{{Sent: 3}}
			d.Paths[0].LearnedAt, d.Paths[0].Candidates[0].State = s.Tested.Add(confirmed), state
		}
	}
	const before, during = -time.Minute, time.Second
	check(t,
		row{"the probes still wait", failed(before, "reachable", facts.Answers), "risk peer_silent", "h2|have not timed out"},
		row{"the probes have timed out", failed(before, "lost", facts.Answers), "loss vxlan_port", ""},
		row{"a probe has come back", failed(during, "reachable", facts.Answers), "", ""},
		row{"no request gets an answer either", failed(before, "reachable", facts.Hangs), "loss node_down", "hangs"},
		row{"a line too slow for tests and requests", failed(during, "reachable", facts.Hangs), "", ""},
	)
}
