package controlplane

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/clone"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
	"github.com/overlayd/overlayd/controlplane/internal/witness"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// maxReleased limits the prefixes in one request. An endpoint has two addresses and at most 32 allowed prefixes.
const maxReleased = 64

// Capturer sends packets of this host until ctx ends or send fails.
type Capturer func(ctx context.Context, req *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error

// Examiner returns this host's findings. If test is set, it first exchanges test packets with the peers.
type Examiner func(ctx context.Context, test bool) []*overlaydv1.Finding

type reporter func(ctx context.Context, test bool) *peerv1.DiagnoseResponse

// Explainer answers packet trace requests from other nodes.
type Explainer interface {
	Leaves(context.Context, *peerv1.ExplainRequest) (*peerv1.ExplainResponse, error)
	Arrives(context.Context, *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error)
	// Watches calls seen when it starts to watch, and again for each packet that it sees, until ctx ends or seen
	// returns an error.
	Watches(ctx context.Context, req *peerv1.WatchRequest, seen func(*peerv1.WatchResponse) error) error
}

// Yielder releases the addresses within some prefixes that this node reserves on a network. The error is a Refusal if
// a container has one of them. Without prefixes, the node releases only the addresses of its containers that have ended.
type Yielder func(ctx context.Context, network string, prefixes []netip.Prefix) error

// registry holds the handlers with which the daemon answers other nodes, one of each type.
type registry struct{ byType sync.Map }

func register[H any](r *registry, h H) { r.byType.Store((*H)(nil), h) }

// handler returns the handler of type H, or else an error with code and the text missing.
func handler[H any](r *registry, code connect.Code, missing string) (H, error) {
	found, _ := r.byType.Load((*H)(nil))
	h, ok := found.(H)
	if !ok {
		return h, peer.Errorf(code, "%s", missing)
	}
	return h, nil
}

// SetCapturer sets the handler for Capture of other nodes.
func (n *Node) SetCapturer(f Capturer) { register(&n.handlers, f) }

// SetExaminer sets the handler for Diagnose of other nodes.
func (n *Node) SetExaminer(f Examiner) {
	n.SetReporter(func(ctx context.Context, test bool) *peerv1.DiagnoseResponse {
		return &peerv1.DiagnoseResponse{Findings: f(ctx, test)}
	})
}

// SetReporter sets the handler for Reports and Diagnose of other nodes. It replaces the Examiner.
func (n *Node) SetReporter(f func(ctx context.Context, test bool) *peerv1.DiagnoseResponse) {
	register(&n.handlers, reporter(f))
}

// SetFlows sets the handler that adds flows for FiguresWithFlows of other nodes.
func (n *Node) SetFlows(f func(context.Context) []*overlaydv1.Flow) { register(&n.handlers, f) }

// SetExplainer sets the handler for AskExplainer of other nodes.
func (n *Node) SetExplainer(e Explainer) { register(&n.handlers, e) }

// SetFigures sets the handler for Figures of other nodes.
func (n *Node) SetFigures(f func() *overlaydv1.Figures) { register(&n.handlers, f) }

// SetYielder sets the handler for Yield of other nodes.
func (n *Node) SetYielder(f Yielder) { register(&n.handlers, f) }

// forWorker is the key of a context's value. That is true if the caller passes on the request of a worker.
type forWorker struct{}

// CallingWorker reports whether ctx belongs to a request of a node that is not a manager, and returns that node's ID.
// It returns false for requests of the local API, and true for a manager that passes on the request of a worker.
//
// The role comes from the current state, because a certificate outlives a demotion. A handler that streams has to
// call CallingWorker again for each message.
func (n *Node) CallingWorker(ctx context.Context) (id string, ok bool) {
	id = peer.CallerOf(ctx).NodeID
	if m := n.member.Load(); m != nil && peer.IsManager(m.peers.Newest().Node(id)) && ctx.Value(forWorker{}) != true {
		return "", false
	}
	return id, id != ""
}

// watchTime is the key of a context's value.
type watchTime struct{}

// WatchTime returns how long the caller of a reporter wants the containers to be watched. It is 0 if the caller does not say.
func WatchTime(ctx context.Context) time.Duration {
	watch, _ := ctx.Value(watchTime{}).(time.Duration)
	return watch
}

type samplesPaths struct{}

// SamplesPaths reports whether the caller of a reporter is content with a test of some paths.
func SamplesPaths(ctx context.Context) bool {
	sample, _ := ctx.Value(samplesPaths{}).(bool)
	return sample
}

// mux serves the control port.
func (m *member) mux() http.Handler {
	s, limit := services{m.peers, m.creds, &m.node.handlers}, peer.HandlerOptions()
	mux, forMembers := http.NewServeMux(), m.peers.ForMembers
	m.manager.Register(mux)
	m.split.Register(mux)
	mux.Handle("GET "+clone.Path, m.clones)
	mux.Handle(forMembers(peerv1connect.NewAuthorityServiceHandler(s, limit)))
	mux.Handle(forMembers(peerv1connect.NewBenchServiceHandler(s, limit)))
	mux.Handle(forMembers(peerv1connect.NewCaptureServiceHandler(s, limit)))
	mux.Handle(forMembers(peerv1connect.NewDockerHostServiceHandler(s, limit)))
	mux.Handle(forMembers(peerv1connect.NewExplainServiceHandler(s, limit, peer.OnlyFinished())))
	mux.Handle(forMembers(peerv1connect.NewFiguresServiceHandler(s, limit, peer.OnlyFinished())))
	mux.Handle(forMembers(peerv1connect.NewHistoryServiceHandler(s, limit, peer.OnlyFinished())))
	mux.Handle(forMembers(peerv1connect.NewRulesServiceHandler(s, limit, peer.OnlyFinished())))
	mux.Handle(forMembers(peerv1connect.NewSealServiceHandler(s, limit)))
	mux.Handle(forMembers(peerv1connect.NewSwarmNodeServiceHandler(swarmService{m.node}, limit)))
	mux.Handle(forMembers(peerv1connect.NewVolumeServiceHandler(s, limit, peer.OnlyFinished())))
	mux.Handle(forMembers(m.peers.GoBetweenHandler()))
	mux.Handle(forMembers("GET "+sourcePath, http.HandlerFunc(serveSource)))
	mux.Handle(forMembers("GET "+callBackPath, http.HandlerFunc(m.serveCallBack)))
	mux.Handle(forMembers("GET "+callablePath, http.HandlerFunc(m.serveCallable)))
	mux.Handle(forMembers("GET "+replica.JournalPath, &m.sync.Journal))
	mux.Handle("GET "+witness.Path, &witness.Handler{Peers: m.peers, Memory: m.memory})
	announce := connect.NewUnaryHandlerSimple(peer.AnnounceProcedure, s.announced, connect.WithReadMaxBytes(maxAnnouncement))
	mux.Handle(forMembers(peer.AnnounceProcedure, announce))
	return mux
}

// services implements the services of overlayd.peer.v1 that every node answers, manager or worker.
type services struct {
	peers    *peer.Client
	creds    *credentials
	handlers *registry
}

func (s services) Follow(ctx context.Context, _ *peerv1.FollowRequest) (*peerv1.FollowResponse, error) {
	if peer.CallerOf(ctx).Role != statev1.Role_ROLE_MANAGER {
		return nil, peer.Errorf(connect.CodePermissionDenied, "only managers may send this request")
	}
	res, err := s.creds.follow(ctx)
	return res, peer.Unavailable(err)
}

func (s services) GetRules(context.Context, *peerv1.GetRulesRequest) (*peerv1.GetRulesResponse, error) {
	return &peerv1.GetRulesResponse{Known: s.peers.Self.Version}, nil
}

func (s services) GetManagers(context.Context, *peerv1.GetManagersRequest) (*peerv1.GetManagersResponse, error) {
	return &peerv1.GetManagersResponse{Managers: peer.ManagersToWire(s.peers.Newest().Nodes(), s.peers.Controls)}, nil
}

func (s services) Capture(ctx context.Context, req *peerv1.CaptureRequest, stream *connect.ServerStream[peerv1.CaptureResponse]) error {
	capture, err := handler[Capturer](s.handlers, connect.CodeUnimplemented, "this node does not support packet capture")
	if err != nil {
		return err
	}
	s.peers.Log.Info("another node captures packets here",
		"peer", s.peers.Replica.Node(peer.CallerOf(ctx).NodeID).GetName(), "vni", req.Vni, "filter", req.Filter)
	return capture(ctx, req, func(res *overlaydv1.CaptureResponse) error {
		return stream.Send(&peerv1.CaptureResponse{Captured: res})
	})
}

func (s services) Diagnose(ctx context.Context, req *peerv1.DiagnoseRequest) (*peerv1.DiagnoseResponse, error) {
	watch := min(time.Duration(req.WatchMs)*time.Millisecond, api.MaxWatch)
	if req.RelayTo != "" {
		x := s.peers.Newest().Node(req.RelayTo)
		if x == nil {
			return nil, connect.NewError(connect.CodeNotFound, errors.New("this node does not know the target node"))
		}
		worker := req.ForWorker || !peer.IsManager(s.peers.Newest().Node(peer.CallerOf(ctx).NodeID))
		passed := &peerv1.DiagnoseRequest{Test: req.Test, WatchMs: req.WatchMs, Sample: req.Sample, ForWorker: worker}
		return peer.Ask(ctx, s.peers.Node(x, diagnoseTime+watch), peer.Conn.Diagnose, passed)
	}
	examine, err := handler[reporter](s.handlers, connect.CodeUnimplemented, "this node does not support diagnosis")
	if err != nil {
		return nil, err
	}
	ctx = context.WithValue(ctx, watchTime{}, watch)
	ctx = context.WithValue(ctx, samplesPaths{}, req.Sample)
	return examine(context.WithValue(ctx, forWorker{}, req.ForWorker), req.Test), nil
}

func (s services) GetFigures(ctx context.Context, req *peerv1.GetFiguresRequest) (*peerv1.GetFiguresResponse, error) {
	statistics, err := handler[func() *overlaydv1.Figures](s.handlers, connect.CodeUnimplemented, "this node does not provide statistics")
	if err != nil {
		return nil, err
	}
	figures := statistics()
	api.LimitPaths(figures, req.MostPaths)
	if flows, err := handler[func(context.Context) []*overlaydv1.Flow](s.handlers, connect.CodeUnimplemented, ""); err == nil && req.Flows {
		figures.Flows = flows(ctx)
	}
	res := &peerv1.GetFiguresResponse{Figures: figures}
	if list, err := handler[Lister](s.handlers, connect.CodeUnimplemented, ""); err == nil {
		list(ctx, req, res)
	}
	return res, nil
}

func (s services) explainer() (Explainer, error) {
	return handler[Explainer](s.handlers, connect.CodeUnimplemented, "this node does not support packet tracing")
}

func (s services) Explain(ctx context.Context, req *peerv1.ExplainRequest) (*peerv1.ExplainResponse, error) {
	e, err := s.explainer()
	if err != nil {
		return nil, err
	}
	res, err := e.Leaves(ctx, req)
	printable.Encodable(res)
	return res, err
}

func (s services) Arrive(ctx context.Context, req *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error) {
	e, err := s.explainer()
	if err != nil {
		return nil, err
	}
	res, err := e.Arrives(ctx, req)
	printable.Encodable(res)
	return res, err
}

func (s services) Watch(ctx context.Context, req *peerv1.WatchRequest, stream *connect.ServerStream[peerv1.WatchResponse]) error {
	e, err := s.explainer()
	if err != nil {
		return err
	}
	return e.Watches(ctx, req, stream.Send)
}

func (s services) Yield(ctx context.Context, req *peerv1.YieldRequest) (*peerv1.YieldResponse, error) {
	release, err := handler[Yielder](s.handlers, connect.CodeUnavailable, "this node has just started: try again")
	if err != nil {
		return nil, err
	}
	if len(req.Prefixes) > maxReleased {
		return nil, peer.Errorf(connect.CodeInvalidArgument, "prefixes: there are too many")
	}
	prefixes := make([]netip.Prefix, len(req.Prefixes))
	for i, text := range req.Prefixes {
		prefixes[i], err = netip.ParsePrefix(text)
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, err)
		}
	}
	return &peerv1.YieldResponse{}, peer.ToWire(release(ctx, req.Network, prefixes))
}
