package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/internal/printable"
)

// explainTime limits the request to one node, which may exchange test packets with others, and ask them, first.
const explainTime = 15 * time.Second

// Explainer answers other nodes that follow a packet.
type Explainer interface {
	Leaves(context.Context, *peerv1.ExplainRequest) (*peerv1.ExplainResponse, error)
	Arrives(context.Context, *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error)
	// Watches calls seen when it starts to watch, and again for each packet that it sees, until ctx ends or seen
	// returns an error.
	Watches(ctx context.Context, req *peerv1.WatchRequest, seen func(*peerv1.WatchResponse) error) error
}

// SetExplainer sets what answers other nodes.
func (n *Node) SetExplainer(e Explainer) { n.explain.Store(&e) }

// AskExplainer asks the Explainer of another node, given by its ID. The error says, for people, why there is no
// answer.
func (n *Node) AskExplainer(ctx context.Context, node string, ask func(context.Context, peerv1connect.ExplainServiceClient) error) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	x := m.node.replica.Node(node)
	if x == nil {
		return errors.New("there is no such node any more")
	}
	ctx, cancel := context.WithTimeout(ctx, explainTime)
	defer cancel()
	t := m.transportTo(x)
	defer t.CloseIdleConnections()
	err = ask(ctx, peerv1connect.NewExplainServiceClient(&http.Client{Transport: t}, "https://"+x.Name, connect.WithReadMaxBytes(maxMessage)))
	if e, ok := errors.AsType[*connect.Error](err); ok {
		switch {
		case e.Code() == connect.CodeUnimplemented:
			return fmt.Errorf("%s runs an older release, which cannot follow a packet: upgrade overlayd there", x.Name)
		case connect.IsWireError(err):
			return errors.New(e.Message())
		}
	}
	if err != nil {
		m.log.Debug("cannot ask a node what becomes of a packet", "peer", x.Name, "error", err)
		return fmt.Errorf("%s does not answer on its control port, TCP %d: start overlayd there, or open that port in the firewalls", x.Name, x.ControlPort)
	}
	return nil
}

// explainService implements overlayd.peer.v1.ExplainService.
type explainService struct{ *member }

func (s explainService) explainer() (Explainer, error) {
	if e := s.node.explain.Load(); e != nil {
		return *e, nil
	}
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("nobody explains on this node"))
}

func (s explainService) Explain(ctx context.Context, req *peerv1.ExplainRequest) (*peerv1.ExplainResponse, error) {
	e, err := s.explainer()
	if err != nil {
		return nil, err
	}
	res, err := e.Leaves(ctx, req)
	printable.Encodable(res)
	return res, err
}

func (s explainService) Arrive(ctx context.Context, req *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error) {
	e, err := s.explainer()
	if err != nil {
		return nil, err
	}
	res, err := e.Arrives(ctx, req)
	printable.Encodable(res)
	return res, err
}

func (s explainService) Watch(ctx context.Context, req *peerv1.WatchRequest, stream *connect.ServerStream[peerv1.WatchResponse]) error {
	e, err := s.explainer()
	if err != nil {
		return err
	}
	return e.Watches(ctx, req, stream.Send)
}
