package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

var (
	now   = time.Unix(1_800_000_000, 0)
	peer  = netip.MustParseAddr("192.0.2.2")
	other = netip.MustParseAddr("203.0.113.2")
)

// healthy returns a host with one healthy peer.
func healthy() *Host {
	tests := []pathmtu.TestResult{
		{Shape: probe.ShapePlain, Size: 100, Sent: 3, Back: 3}, {Shape: probe.ShapeVXLAN, Size: 122, Sent: 3, Back: 3},
		{Shape: probe.ShapePlain, Full: true, Size: 1500, Sent: 3, Back: 3}, {Shape: probe.ShapeVXLAN, Full: true, Size: 1500, Sent: 3, Back: 2},
	}
	at := []vtep.CandidateStatus{{Remote: peer, Local: netip.MustParseAddr("192.0.2.1"), State: "reachable", PathMTU: 1500, Chosen: true}}
	return &Host{
		VTEP:     vtep.Status{Port: 4789, Features: []vtep.Feature{{Name: "udp-gso", On: true}, {Name: "tap-uso", Reason: "an old kernel"}}},
		Networks: []vtep.NetworkStatus{{Name: "blue", MTU: 1450, MTUDerived: true}},
		Peers:    []vtep.PeerStatus{{Address: peer, Remote: peer, Heard: now, Candidates: at, Networks: []string{"blue"}}},
		Paths: []vtep.PathStatus{{
			Peer: peer, Remote: peer, Device: "eth0", UnderlayMTU: 1500, PathMTU: 1500, OverlayMTU: 1450, Learned: vtep.LearnedProbe, Settled: true,
			Networks: []string{"blue"}, Candidates: at, Tests: tests,
		}},
		Drops:    []vtep.DropCount{{Network: "blue", Reason: forward.DestinationLocal, Count: 9, Last: now}, {Reason: forward.VNIUnknown, Count: 9, Last: now.Add(-time.Hour)}},
		Net:      hostnet.Status{Tracking: hostnet.Tracking{Predictable: []string{"ip nat POSTROUTING"}}, Bridges: []hostnet.Bridge{{Device: "docker0", MTU: 1500, Uplink: "eth0", UplinkMTU: 1500}}},
		Nodes:    map[netip.Addr]Node{peer: {Name: "h2", Alive: true}},
		Neighbor: func(a netip.Addr) bool { return a == peer },
		Now:      now,
	}
}

// Each fault is the first finding, with the expected wording.
func TestExamine(t *testing.T) {
	if got := Examine(healthy()); len(got) > 0 {
		t.Errorf("all is well, and it says %v", got)
	}
	state := func(h *Host, s, why string) {
		h.Peers[0].Candidates[0].State, h.Peers[0].Candidates[0].Why = s, why // the path has the same
	}
	for check, c := range map[string]struct {
		fault  func(*Host)
		weight string
		words  string
	}{
		"bridge_wide":    {func(h *Host) { h.Net.Bridges[0].UplinkMTU = 1450 }, api.WeightRisk, "--clamp-mss docker0"},
		"masquerade":     {func(h *Host) { h.Net.Tracking.Predictable = []string{"ip own out"} }, api.WeightNotice, "ip own out"},
		"conntrack_full": {func(h *Host) { h.Net.Findings = []hostnet.Finding{{Check: "conntrack_full", Problem: "full"}} }, api.WeightRisk, "full"},
		"checksum":       {func(h *Host) { h.Net.Findings = []hostnet.Finding{{Check: "checksum", Lost: true, Problem: "sums"}} }, api.WeightLoss, "sums"},
		"rp_filter": {func(h *Host) {
			h.Nodes[peer] = Node{Name: "h2", Down: true} // nor does its gossip arrive
			h.Peers[0].Problem, h.Peers[0].Filtered = "rp_filter drops: run sysctl", true
		}, api.WeightLoss, "run sysctl"},
		"vxlan_port": {func(h *Host) { state(h, "lost", "it no longer answers path probes") }, api.WeightLoss, "open UDP port 4789"},
		"peer": {func(h *Host) {
			h.Nodes = nil
			h.Peers[0].Problem = "no route"
		}, api.WeightLoss, "192.0.2.2: no route"},
		"peer_silent": {func(h *Host) {
			h.Nodes = nil
			h.Peers[0].Heard, h.Paths[0].Sent = time.Time{}, 42
		}, api.WeightRisk, "among its peers"},
		"vxlan_eaten": {func(h *Host) { h.Paths[0].Tests[1].Back, h.Paths[0].Tests[3].Back = 0, 0 }, api.WeightLoss, "intercepts VXLAN"},
		"path_back":   {func(h *Host) { h.Paths[0].Tests[2].Back, h.Paths[0].Tests[3].Back = 0, 0 }, api.WeightNotice, "1500 bytes"},
		"path_narrow": {func(h *Host) { h.Paths[0].PathMTU = 1400 }, api.WeightNotice, "1400 bytes, of the 1500"},
		"icmp_filtered": {func(h *Host) {
			h.Paths[0].PathMTU, h.Paths[0].Candidates[0].Untold = 1400, true
		}, api.WeightRisk, "ICMP"},
		"detour": {func(h *Host) {
			p := &h.Paths[0]
			p.Remote = other
			p.Candidates = []vtep.CandidateStatus{{Remote: peer, State: "lost"}, {Remote: other, State: "reachable", Chosen: true}}
		}, api.WeightNotice, "through a router"},
		"mtu_fixed": {func(h *Host) { h.Networks[0].MTU, h.Networks[0].MTUDerived = 1500, false }, api.WeightRisk, "at most 1450"},
		"network":   {func(h *Host) { h.Networks[0].Problem = "the gateway is gone" }, api.WeightLoss, "gateway"},
		"bad_checksum": {func(h *Host) {
			h.Drops = append(h.Drops, vtep.DropCount{Network: "blue", Reason: forward.BadChecksum, Count: 3, Last: now})
			h.Samples = []vtep.DropSample{{Network: "blue", Reason: forward.BadChecksum, Peer: peer}}
		}, api.WeightLoss, "from h2 (192.0.2.2)"},
		"feature": {func(h *Host) { h.VTEP.Features[0].Reason = "not towards 192.0.2.2" }, api.WeightNotice, "udp-gso"},
		"managers": {func(h *Host) {
			h.Cluster = []*overlaydv1.Finding{{Weight: api.WeightLoss, Check: "managers", Problem: "no leader"}}
			h.Paths[0].PathMTU = 1400 // what follows weighs less
		}, api.WeightLoss, "no leader"},
	} {
		h := healthy()
		c.fault(h)
		got := Examine(h)
		if len(got) == 0 || got[0].Check != check || got[0].Weight != c.weight || !strings.Contains(api.FindingLine(got[0]), c.words) {
			t.Errorf("%s: it says %v", check, got)
		}
	}
}

// A node that is down gets no second finding as a peer.
func TestNodeDown(t *testing.T) {
	h := healthy()
	h.Nodes[peer] = Node{Name: "h2", Down: true}
	h.Peers[0].Candidates[0].State = "lost"
	if got := Examine(h); len(got) > 0 {
		t.Errorf("it says %v", got)
	}
}
