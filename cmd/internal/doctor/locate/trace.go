package locate

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	// answerTime covers one retransmission of a SYN. clientTime is how long a client elsewhere has for its next try.
	answerTime, clientTime = 1400 * time.Millisecond, 2400 * time.Millisecond
	// explainTime covers the watch of the server's node.
	explainTime = 3500 * time.Millisecond
	// maxExplained limits the traces across nodes, each of which watches many namespaces.
	maxExplained = 4
	// maxPlaces is the most containers that are all watched. On a larger host, only the ends of the attempts are.
	maxPlaces = 32
)

// Explainer sends a test packet from one of overlayd's containers, and follows it across the cluster. It returns nil if it cannot.
type Explainer func(ctx context.Context, client *facts.Namespace, a *facts.Attempts) *overlaydv1.ExplainResponse

// Site is a host with its containers.
type Site struct {
	Host    *facts.Namespace
	Inner   []*facts.Namespace
	Explain Explainer // may be nil
}

func (s Site) namespace(inode uint64) *facts.Namespace {
	if i := slices.IndexFunc(s.Inner, func(n *facts.Namespace) bool { return n.Inode == inode }); i >= 0 {
		return s.Inner[i]
	}
	return s.Host
}

// owner returns the container that has an address, or nil.
func (s Site) owner(a netip.Addr) *facts.Namespace {
	if i := slices.IndexFunc(s.Inner, func(n *facts.Namespace) bool { return slices.Contains(n.Addresses(), a) }); i >= 0 {
		return s.Inner[i]
	}
	return nil
}

// Trace sets the field Trace of attempts that have failed, and the outcomes of the tests. It removes the tests that show nothing. The
// steps of this host have no node.
func (s Site) Trace(ctx context.Context, w *facts.Watch) error {
	chosen := choose(w.Attempts)
	if len(chosen) == 0 {
		return nil
	}
	var explaining sync.WaitGroup
	explained, left := make([]*overlaydv1.ExplainResponse, len(chosen)), maxExplained
	for i, a := range chosen {
		client := s.namespace(a.Namespace)
		staysLocal := a.Inbound || a.Protocol == facts.ICMP || !a.Server.Addr().IsGlobalUnicast()
		if s.Explain == nil || !client.Managed || staysLocal || left == 0 {
			continue
		}
		left--
		explaining.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, explainTime)
			defer cancel()
			explained[i] = s.Explain(ctx, client, a)
		})
	}
	local, err := s.follow(ctx, chosen, w.Focus)
	explaining.Wait()
	for i, a := range chosen {
		a.Trace = better(local[i], fromExplanation(explained[i]))
		// The test has another source port than the client. If that is not refused too, it is the peer of the connected socket.
		if a.Trace != nil && a.Silent() && !a.Test && verdict.Is(a.Trace.End, cause.StepPortConnected) {
			a.Trace.Located, a.Trace.Arrived = false, true
		}
	}
	spread(w.Attempts, chosen)
	for _, a := range w.Attempts {
		if outcome := outcomeOfTest(a); a.Total() == 0 && outcome != "" {
			a.Outcomes[outcome] = 1
		}
	}
	w.Attempts = slices.DeleteFunc(w.Attempts, func(a *facts.Attempts) bool { return a.Total() == 0 })
	return err
}

// places returns the namespaces to watch. overlayd's bridges are not among them, because most packets bypass those.
func (s Site) places(chosen []*facts.Attempts, focus *facts.Focus) (places []trace.Place) {
	isEnd := func(n *facts.Namespace) bool {
		return focus != nil && focus.Namespace == n.Inode || slices.ContainsFunc(chosen, func(a *facts.Attempts) bool {
			return a.Namespace == n.Inode || !a.Server.Addr().IsLoopback() && n.Owner(a.Server.Addr()) != nil
		})
	}
	for _, n := range s.Inner {
		wanted := len(s.Inner) <= maxPlaces || n.Role == facts.Overlay || isEnd(n)
		if !wanted || n.Path == "" || n.Role == facts.Network {
			continue
		}
		name := cause.PlaceContainer.Named(n.Name)
		if n.Role == facts.Overlay {
			name = "overlay network " + n.Name
		}
		places = append(places, trace.Place{Name: name, Path: n.Path})
	}
	return places
}

// follow traces all attempts at once, on this host. A result is nil if no packet could be followed.
func (s Site) follow(ctx context.Context, chosen []*facts.Attempts, focus *facts.Focus) ([]*facts.Trace, error) {
	results := make([]*facts.Trace, len(chosen))
	observer, err := trace.Observe("", s.places(chosen, focus)...)
	if err != nil {
		return results, err
	}
	defer observer.Close()

	probes, tracks := make([]*trace.Probe, len(chosen)), make([]*trace.Track, len(chosen))
	standIn := make([]bool, len(chosen)) // the test does not take the client's path, so it counts only if it is refused
	for i, a := range chosen {
		from, source := s.namespace(a.Namespace), a.Client
		if a.Inbound { // if its client does not come again, a test from here still shows a closed port
			tracks[i], _ = observer.Expect(trace.Flow{Protocol: a.Protocol.Number(), Src: netip.AddrPortFrom(a.Client, 0), Dst: a.Server})
			source, standIn[i] = netip.Addr{}, true
		}
		if a.Inbound && a.Outcomes[facts.Refused] == 0 {
			continue
		}
		probes[i], err = observer.Aim(from.Path, a.Protocol.Number(), source, a.Server)
		if server := s.owner(a.Server.Addr()); err != nil && server != nil && a.Outcomes[facts.Refused] > 0 {
			// The client has stopped. A test from the server itself still shows a closed port.
			probes[i], err = observer.Aim(server.Path, a.Protocol.Number(), netip.Addr{}, a.Server)
			standIn[i] = true
		}
		if err != nil { // the container has stopped
			continue
		}
		defer probes[i].Close()
		probes[i].Fire()
	}

	answers, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	clients, cancel := context.WithTimeout(ctx, clientTime)
	defer cancel()
	for i, p := range probes {
		if p != nil {
			results[i] = s.fromFate(p.Await(answers))
		}
		if standIn[i] && results[i] != nil && !results[i].Located {
			results[i] = nil
		}
	}
	for _, t := range tracks {
		if t != nil {
			t.Comes(clients, clientTime)
		}
	}
	replies, cancel := context.WithTimeout(ctx, answerTime/2)
	defer cancel()
	for i, t := range tracks {
		if t != nil && t.Comes(replies, 0) {
			results[i] = s.fromFate(t.Follow(replies, answerTime/2))
		}
	}
	return results, nil
}

func (s Site) fromFate(f trace.Fate) *facts.Trace {
	t := &facts.Trace{End: f.End, Answered: f.Answered, Arrived: f.Arrived, Located: f.End.Outcome == api.OutcomeDrops}
	if f.Exit != nil {
		t.Tunneled, t.LeftFor = f.Exit.Datagram != nil, f.Exit.Flow.Dst.Addr()
	}
	// overlayd forwards packets without the host's tables, so those alone prove no loss.
	onlyByTables := f.End.Place == trace.HostName && f.End.KernelReason == "" && !f.Diverted
	if onlyByTables && slices.ContainsFunc(s.Inner, func(n *facts.Namespace) bool { return n.Role == facts.Network }) {
		t.Located = false
	}
	return t
}

// fromExplanation returns nil for nil.
func fromExplanation(res *overlaydv1.ExplainResponse) *facts.Trace {
	if len(res.GetSteps()) == 0 {
		return nil
	}
	t := &facts.Trace{End: verdict.Last(res.Steps), Arrived: res.Arrived}
	t.Located = res.Outcome == api.OutcomeDrops && t.End.Outcome == api.OutcomeDrops
	t.Answered = slices.ContainsFunc(res.Steps, func(s *overlaydv1.Step) bool {
		return cause.HasCheck(s, cause.CheckSend) && s.Outcome == api.OutcomePasses && s.Observed
	})
	return t
}

// better chooses between the trace of this host and that of the cluster. Either may be nil. The cluster knows overlayd's part and the
// server's node, but it may only predict.
func better(local, cluster *facts.Trace) *facts.Trace {
	switch {
	case cluster == nil:
		return local
	case local == nil:
		return cluster
	case local.Answered && !cluster.Answered:
		return local
	case cluster.Located && (cluster.End.Observed || !local.Located):
		return cluster
	case local.Located:
		return local
	}
	cluster.Tunneled = local.Tunneled
	return cluster
}
