package metrics

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/overlayd/overlayd/vtep"
)

// summaryMetrics is the expected text for source.
const summaryMetrics = `# HELP overlayd_peers Peers that share a network with this host.
# TYPE overlayd_peers gauge
overlayd_peers 2
# HELP overlayd_peers_by_condition Peers that are busy, unreachable, silent to probes, lossy, narrow, relayed, unproven in their path MTU, ` +
	`on the slow_path, or reached by tls. A peer may count in several.
# TYPE overlayd_peers_by_condition gauge
overlayd_peers_by_condition{condition="busy"} 0
overlayd_peers_by_condition{condition="lossy"} 0
overlayd_peers_by_condition{condition="narrow"} 0
overlayd_peers_by_condition{condition="relayed"} 0
overlayd_peers_by_condition{condition="silent"} 0
overlayd_peers_by_condition{condition="slow_path"} 1
overlayd_peers_by_condition{condition="tls"} 0
overlayd_peers_by_condition{condition="unproven"} 2
overlayd_peers_by_condition{condition="unreachable"} 1
# HELP overlayd_peers_path_mtu_min_bytes Smallest path MTU to any peer.
# TYPE overlayd_peers_path_mtu_min_bytes gauge
overlayd_peers_path_mtu_min_bytes 1400
# HELP overlayd_peers_rtt_max_seconds Longest round-trip time of probes to any peer.
# TYPE overlayd_peers_rtt_max_seconds gauge
overlayd_peers_rtt_max_seconds 0.0015
# HELP overlayd_path_black_holes_total Times that the path MTU to any peer shrank without an ICMP error.
# TYPE overlayd_path_black_holes_total counter
overlayd_path_black_holes_total 0
`

// crowd has many peers. The first 20 have a narrow path, and the last is unreachable.
type crowd struct {
	source
	count int
	worst bool
}

func (c crowd) OnlyWorstPeers() bool { return c.worst }

func (c crowd) Peers() (all []vtep.PeerStatus) {
	for address := netip.MustParseAddr("2001:db8::1"); len(all) < c.count; address = address.Next() {
		all = append(all, vtep.PeerStatus{Address: address, UnderlayMTU: 1500})
	}
	all[c.count-1].Problem = "no route"
	return all
}

func (c crowd) Paths() (all []vtep.PathStatus) {
	for i, p := range c.Peers() {
		all = append(all, vtep.PathStatus{Peer: p.Address, UnderlayMTU: 1500, PathMTU: 1500, Learned: vtep.LearnedProbe, Settled: true})
		if i < 20 {
			all[i].PathMTU = 1400
		}
	}
	return all
}

func TestSeriesDoNotGrowWithThePeers(t *testing.T) {
	series := func(count int, worst bool) int {
		return testutil.CollectAndCount(NewCollector(crowd{count: count, worst: worst}))
	}
	if few, many := series(30, true), series(1000, true); few != many {
		t.Errorf("%d series for 30 peers, and %d for 1,000", few, many)
	}
	if all := series(1000, false); all < 5000 {
		t.Errorf("only %d series for 1,000 peers without the setting", all)
	}
}

func TestWorstPeersKeepTheirSeries(t *testing.T) {
	c := crowd{count: 100}
	s := &snapshot{peers: c.Peers(), paths: c.Paths()}
	s.keepWorst()
	want := slices.Delete(c.Peers(), WorstPeers-1, c.count-1)
	sameAddress := func(a, b vtep.PeerStatus) bool { return a.Address == b.Address }
	if !slices.EqualFunc(s.peers, want, sameAddress) || len(s.paths) != WorstPeers {
		t.Errorf("%d paths and these peers are kept: %v", len(s.paths), s.peers)
	}
}
