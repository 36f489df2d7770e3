package controlplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// Timeouts of requests to one node.
const (
	captureTime  = 10 * time.Second // until the capture starts
	diagnoseTime = 8 * time.Second  // the node may exchange test packets with all others first
	patientTime  = 25 * time.Second // diagnoseTime for PatientReports
	explainTime  = 15 * time.Second // the node may first probe and query other nodes
	releaseTime  = 10 * time.Second // the node has to ask the managers in turn
)

// silence returns what is wrong with a node that cannot be reached, and the remedy.
func silence(x *statev1.Node) (problem, remedy string) {
	if x.BehindNat {
		return "is behind NAT, and no hub reaches it",
			"start overlayd there, and let it connect to the control port of the managers and relays"
	}
	return fmt.Sprintf("does not answer on its control port, TCP %d", x.ControlPort),
		"start overlayd there, or open that port in the firewalls"
}

// silent is the error for a node that cannot be reached.
func silent(subject string, x *statev1.Node) error {
	problem, remedy := silence(x)
	return fmt.Errorf("%s %s: %s", subject, problem, remedy)
}

// Capture receives packets from another node, given by its ID, until ctx ends or send fails.
func (n *Node) Capture(ctx context.Context, id string, req *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	x := n.Tables().Node(id)
	if x == nil {
		return fmt.Errorf("node %s has left the cluster", id)
	}
	return m.peers.Node(x, 0)(ctx, func(ctx context.Context, c peer.Conn) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		noAnswer := silent("it", x)
		late := time.AfterFunc(captureTime+wire.Allowance(ctx), func() { cancel(noAnswer) })
		defer late.Stop()
		stream, err := c.Capture(ctx, req)
		if err == nil {
			defer stream.Close()
			defer cancel(nil) // before Close, because the stream never ends by itself
			for stream.Receive() {
				late.Stop()
				if res := stream.Msg().Captured; res != nil {
					res.Node = x.Name // do not trust the reported name
					if err := send(res); err != nil {
						return err
					}
				}
			}
			err = stream.Err()
		}
		switch {
		case context.Cause(ctx) == noAnswer:
			return noAnswer
		case connect.CodeOf(err) == connect.CodeUnimplemented:
			return errors.New("it runs an older release, which cannot capture packets: upgrade overlayd there to 0.2.0 or later")
		case err == nil:
			return errors.New("it ended the capture: see its log")
		case connect.CodeOf(err) == connect.CodeUnavailable && !connect.IsWireError(err):
			m.log.Debug("cannot capture packets on another node", "peer", x.Name, "error", err)
			return noAnswer
		}
		return err
	})
}

// AskExplainer calls the Explainer of another node, given by its ID. The error is worded for operators.
func (n *Node) AskExplainer(ctx context.Context, node string, ask func(context.Context, peerv1connect.ExplainServiceClient) error) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	x := n.Tables().Node(node)
	if x == nil {
		return errors.New("there is no such node any more")
	}
	err = m.peers.Node(x, explainTime)(ctx, func(ctx context.Context, c peer.Conn) error { return ask(ctx, c.ExplainServiceClient) })
	switch e, coded := errors.AsType[*connect.Error](err); {
	case err == nil:
		return nil
	case coded && e.Code() == connect.CodeUnimplemented:
		return fmt.Errorf("%s runs an older release, which cannot follow a packet: upgrade overlayd there to 0.2.0 or later", x.Name)
	case connect.IsWireError(err):
		return errors.New(e.Message())
	}
	m.log.Debug("cannot trace a packet on another node", "peer", x.Name, "error", err)
	return silent(x.Name, x)
}

// Diagnose collects the findings of the other nodes. It also returns the names of the nodes that answered.
func (n *Node) Diagnose(ctx context.Context, test bool) (findings []*overlaydv1.Finding, answered []string, err error) {
	reports, answered, err := n.reports(ctx, &peerv1.DiagnoseRequest{Test: test}, false, diagnoseTime)
	for _, r := range reports {
		findings = append(findings, r.Findings...)
	}
	return findings, answered, err
}

// Reports is like Diagnose, but the caller interprets the symptoms between nodes. An unreachable node gets a report
// with a finding.
func (n *Node) Reports(ctx context.Context, test bool) (reports []*peerv1.Report, answered []string, err error) {
	return n.reports(ctx, &peerv1.DiagnoseRequest{Test: test}, true, diagnoseTime)
}

// WatchedReports is like Reports with a test, in which each node watches its containers for a time. See WatchTime.
// A node with many peers tests only some of its paths.
func (n *Node) WatchedReports(ctx context.Context, watch time.Duration) (reports []*peerv1.Report, answered []string, err error) {
	req := &peerv1.DiagnoseRequest{Test: true, Sample: true, WatchMs: uint32(watch.Milliseconds())}
	return n.reports(ctx, req, true, diagnoseTime+watch)
}

// PatientReports is like Reports, but waits longer for a busy node. It suits a caller that cannot proceed without all reports.
func (n *Node) PatientReports(ctx context.Context, test bool) (reports []*peerv1.Report, answered []string, err error) {
	return n.reports(ctx, &peerv1.DiagnoseRequest{Test: test}, true, patientTime)
}

// Answers reports whether the daemon of another node answers a request within two seconds. A manager has to answer without a hub,
// because Raft and the requests of workers take none.
func (n *Node) Answers(ctx context.Context, node *statev1.Node) bool {
	m, err := n.current()
	if err != nil {
		return false
	}
	to := m.peers.Node(node, peer.QuickTimeout)
	if peer.IsManager(node) {
		to = m.peers.Directly(node, peer.QuickTimeout)
	}
	_, err = m.peers.Version(ctx, node, to)
	return err == nil
}

// diagnose queries the nodes. With a test, it retries a failed request through a node that reports no symptom for the target.
func diagnose(
	ctx context.Context, peers *peer.Client, nodes []*statev1.Node, req *peerv1.DiagnoseRequest, limit time.Duration,
) []peer.Answer[*statev1.Node, *peerv1.DiagnoseResponse] {
	ask := func(x *statev1.Node, relayTo string) (*peerv1.DiagnoseResponse, error) {
		one := &peerv1.DiagnoseRequest{Test: req.Test, WatchMs: req.WatchMs, Sample: req.Sample, RelayTo: relayTo}
		return peer.Ask(ctx, peers.Node(x, limit), peer.Conn.Diagnose, one)
	}
	atOnce, position := peer.MaxParallel, make(map[*statev1.Node]int, len(nodes))
	if req.Sample {
		atOnce = api.NodesAtOnce(len(nodes) + 1)
	}
	for i, x := range nodes {
		position[x] = i
	}
	direct := peer.AskInTurns(nodes, atOnce, func(x *statev1.Node) (*peerv1.DiagnoseResponse, error) { return ask(x, "") })
	return peer.AskInTurns(nodes, atOnce, func(x *statev1.Node) (*peerv1.DiagnoseResponse, error) {
		a := direct[position[x]]
		for i := 0; req.Test && a.Err != nil && i < len(direct); i++ {
			aboutNode := func(s *peerv1.Symptom) bool { return s.Peer == x.Name }
			if r := direct[i].Value.GetReport(); r != nil && !slices.ContainsFunc(r.Symptoms, aboutNode) {
				defer keepCalling(ctx, peers, x)()
				return ask(direct[i].From, x.Id)
			}
		}
		return a.Value, a.Err
	})
}

// keepCalling calls a node until it answers, or until stop is called. A node whose firewall drops the calls reports a loss only if
// that happens during its watch.
func keepCalling(ctx context.Context, peers *peer.Client, x *statev1.Node) (stop func()) {
	const pause = 500 * time.Millisecond
	ctx, cancel := context.WithCancel(ctx)
	var calling sync.WaitGroup
	calling.Go(func() {
		loop.Until(ctx, pause, func() bool {
			_, err := peers.Version(ctx, x, peers.Node(x, peer.QuickTimeout))
			return err == nil
		})
	})
	return func() {
		cancel()
		calling.Wait()
	}
}

func (n *Node) reports(
	ctx context.Context, req *peerv1.DiagnoseRequest, symptoms bool, limit time.Duration,
) (reports []*peerv1.Report, answered []string, err error) {
	m, err := n.current()
	if err != nil {
		return nil, nil, err
	}
	nodes := m.peers.Others(m.peers.Newest().Nodes())
	slices.SortFunc(nodes, func(a, b *statev1.Node) int { return strings.Compare(a.Name, b.Name) })
	for _, a := range diagnose(ctx, m.peers, nodes, req, limit) {
		r := &peerv1.Report{Findings: a.Value.GetFindings()}
		switch x := a.From; {
		case a.Err == nil:
			answered = append(answered, x.Name)
			if symptoms {
				r = cmp.Or(a.Value.Report, r)
			}
			for _, f := range r.Findings {
				f.Node = x.Name // do not trust the reported name
			}
		case connect.CodeOf(a.Err) == connect.CodeUnimplemented:
			r.Findings = append(r.Findings, &overlaydv1.Finding{
				Weight: api.WeightNotice, Check: "release_old", Node: x.Name,
				Problem: "this node runs an older release, which cannot say what is wrong", Remedy: "upgrade overlayd there",
			})
		default:
			problem, remedy := silence(x)
			remedy += "; if it is reachable, it may be too busy to answer in time: run `overlayctl doctor` there"
			r.Findings = append(r.Findings, &overlaydv1.Finding{
				Weight:  api.WeightRisk,
				Check:   "node_silent",
				Node:    x.Name,
				Problem: "this node " + problem,
				Effect:  "problems on this node are not reported",
				Remedy:  remedy,
			})
			m.log.Debug("cannot diagnose another node", "peer", x.Name, "error", a.Err)
		}
		r.Node, reports = a.From.Name, append(reports, r)
	}
	return reports, answered, ctx.Err()
}

// Figures asks the other nodes for their statistics, except those that gossip reports dead. It returns the answers,
// sorted by ID.
func (n *Node) Figures(ctx context.Context) ([]*overlaydv1.Figures, error) {
	return n.FiguresWithFlows(ctx, false)
}

// FiguresWithFlows is like Figures. If flows is set, the nodes also sample their flows.
func (n *Node) FiguresWithFlows(ctx context.Context, flows bool) ([]*overlaydv1.Figures, error) {
	return n.LiveFigures(ctx, &overlaydv1.GetLiveRequest{Flows: flows})
}

// LiveFigures is like Figures, with the options of a request.
func (n *Node) LiveFigures(ctx context.Context, req *overlaydv1.GetLiveRequest) (out []*overlaydv1.Figures, _ error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	alive := m.peers.Alive()
	nodes := slices.DeleteFunc(m.peers.Others(m.peers.Newest().Nodes()), func(x *statev1.Node) bool { return alive.Dead(x.Id) })
	for _, a := range peer.AskAll(nodes, func(x *statev1.Node) (*peerv1.GetFiguresResponse, error) {
		one := &peerv1.GetFiguresRequest{Flows: req.GetFlows(), MostPaths: req.GetMostPaths()}
		return peer.Ask(ctx, m.peers.Node(x, peer.QuickTimeout), peer.Conn.GetFigures, one)
	}) {
		if f := a.Value.GetFigures(); f != nil {
			f.NodeId = a.From.Id                  // do not trust the reported ID
			api.LimitPaths(f, req.GetMostPaths()) // an older release sends all
			out = append(out, f)
		} else {
			m.log.Debug("a node sent no statistics", "peer", a.From.Name, "error", a.Err)
		}
	}
	slices.SortFunc(out, func(a, b *overlaydv1.Figures) int { return strings.Compare(a.NodeId, b.NodeId) })
	return out, ctx.Err()
}

// Yield asks a node to release addresses that it reserves, or whose containers have ended. The error is a Refusal if a container has
// one of the reserved ones.
func (n *Node) Yield(ctx context.Context, node *statev1.Node, network string, prefixes []netip.Prefix) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	req := &peerv1.YieldRequest{Network: network}
	for _, p := range prefixes {
		req.Prefixes = append(req.Prefixes, p.String())
	}
	_, err = peer.Ask(ctx, m.peers.Node(node, releaseTime), peer.Conn.Yield, req)
	return peer.FromWire(err)
}

// Knows holds the newest cluster version that a node supports.
type Knows struct {
	Node  *statev1.Node
	Rules uint32 // the version; 0 if Err is set
	Err   error
}

// Rules returns the newest cluster version that each node supports. Nodes that gossip reports dead are not queried and
// get an error.
func (n *Node) Rules(ctx context.Context) ([]Knows, error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	var out, dead []Knows
	alive := m.peers.Alive()
	nodes := slices.DeleteFunc(m.peers.Newest().Nodes(), func(x *statev1.Node) bool {
		skip := alive.Dead(x.Id) && x.Id != m.self.ID
		if skip {
			dead = append(dead, Knows{Node: x, Err: errors.New("gossip does not reach it")})
		}
		return skip
	})
	for _, a := range m.peers.Versions(ctx, nodes) {
		out = append(out, Knows{a.From, a.Value, a.Err})
	}
	return append(out, dead...), nil
}
