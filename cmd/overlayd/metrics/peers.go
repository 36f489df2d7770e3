package metrics

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// WorstPeers is how many peers keep their own series if a Source leaves out those of the others.
const WorstPeers = 10

// Summarizer is a Source that may leave out the series of each peer. Every host has about a dozen of them for every other, so
// their number grows with the square of the cluster.
type Summarizer interface {
	Source
	// OnlyWorstPeers reports whether only the WorstPeers with the most serious problems get series of their own.
	OnlyWorstPeers() bool
}

// trouble is what is wrong with a peer. A larger value is worse.
type trouble int

const (
	healthy trouble = iota
	onSlowPath
	narrow
	hadBlackHole
	lossy
	silent
	unreachable
)

func isSilent(p *vtep.PathStatus) bool {
	return slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.Chosen && c.State == pathmtu.StateLost.String() })
}

func isLossy(p *vtep.PathStatus) bool { return p.Loss.Lossy() || p.Loss.DeadPorts > 0 }

func isProven(p *vtep.PathStatus) bool { return p.Settled && p.Learned == vtep.LearnedProbe }

func isNarrow(p *vtep.PathStatus) bool { return isProven(p) && int(p.PathMTU) < int(p.UnderlayMTU) }

func troubleOfPath(p *vtep.PathStatus) trouble {
	switch {
	case isSilent(p):
		return silent
	case isLossy(p):
		return lossy
	case p.BlackHoles > 0:
		return hadBlackHole
	case isNarrow(p):
		return narrow
	}
	return healthy
}

func troubleOfPeer(p *vtep.PeerStatus) trouble {
	intended := []slowpath.ID{slowpath.None, slowpath.Encrypted, slowpath.Disabled}
	switch {
	case p.Problem != "":
		return unreachable
	case !slices.Contains(intended, p.SlowPath.ID):
		return onSlowPath
	}
	return healthy
}

// keepWorst leaves in s.peers and s.paths only the WorstPeers that have a problem. Ties go by address, so the series are stable.
func (s *snapshot) keepWorst() {
	troubles := map[netip.Addr]trouble{}
	for i := range s.peers {
		troubles[s.peers[i].Address] = troubleOfPeer(&s.peers[i])
	}
	for i := range s.paths {
		troubles[s.paths[i].Peer] = max(troubles[s.paths[i].Peer], troubleOfPath(&s.paths[i]))
	}
	var worst []netip.Addr
	for peer, t := range troubles {
		if t != healthy {
			worst = append(worst, peer)
		}
	}
	slices.SortFunc(worst, func(a, b netip.Addr) int { return cmp.Or(cmp.Compare(troubles[b], troubles[a]), a.Compare(b)) })
	worst = worst[:min(len(worst), WorstPeers)]
	s.peers = slices.DeleteFunc(slices.Clone(s.peers), func(p vtep.PeerStatus) bool { return !slices.Contains(worst, p.Address) })
	s.paths = slices.DeleteFunc(slices.Clone(s.paths), func(p vtep.PathStatus) bool { return !slices.Contains(worst, p.Peer) })
}

// peerTotals summarizes all peers. A minimum or maximum is 0 if no peer has the value.
type peerTotals struct {
	peers, unreachable, slow              int
	busy, silent, lossy, narrow, unproven int
	relayed, tls                          int

	leastMTU, mostRTT, mostLoss float64
}

func totalsOf(peers []vtep.PeerStatus, paths []vtep.PathStatus) (t peerTotals) {
	count := func(n *int, is bool) {
		if is {
			*n++
		}
	}
	t.peers = len(peers)
	for i := range peers {
		count(&t.unreachable, peers[i].Problem != "")
		count(&t.slow, peers[i].SlowPath.ID != slowpath.None)
	}
	for i := range paths {
		p := &paths[i]
		count(&t.busy, p.Busy)
		count(&t.silent, isSilent(p))
		count(&t.lossy, isLossy(p))
		count(&t.narrow, isNarrow(p))
		count(&t.relayed, p.Relay.IsValid())
		count(&t.tls, p.TLS)
		count(&t.unproven, !isProven(p))
		if size := float64(p.PathMTU); size > 0 && (t.leastMTU == 0 || size < t.leastMTU) {
			t.leastMTU = size
		}
		t.mostLoss = max(t.mostLoss, p.Loss.Ratio())
		for _, c := range p.Candidates {
			if c.Chosen {
				t.mostRTT = max(t.mostRTT, c.RTT.Seconds())
			}
		}
	}
	return t
}

func peerConditions(s *snapshot, add add) {
	t := &s.totals
	for condition, n := range map[string]int{
		"busy": t.busy, "unreachable": t.unreachable, "silent": t.silent, "lossy": t.lossy, "narrow": t.narrow,
		"unproven": t.unproven, "slow_path": t.slow, "relayed": t.relayed, "tls": t.tls,
	} {
		add(float64(n), condition)
	}
}

// extreme defines a metric for the worst value of any peer. It is absent while that is 0.
func extreme(name, help string, value func(*peerTotals) float64) metric {
	return metric{name, help, nil, func(s *snapshot, add add) {
		if v := value(&s.totals); v > 0 {
			add(v)
		}
	}}
}
