package controlplane

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

type benchReceiver = func(
	ctx context.Context, from *statev1.Node, stream *connect.BidiStream[peerv1.BenchRequest, peerv1.BenchResponse],
) error

// SetBenchReceiver sets the handler for Bench of other nodes.
func (n *Node) SetBenchReceiver(f benchReceiver) { register(&n.handlers, f) }

// Bench calls f with the benchmark service of another node. It rewrites errors of the connection for people.
func (n *Node) Bench(ctx context.Context, x *statev1.Node, f func(context.Context, peerv1connect.BenchServiceClient) error) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	if !n.Answers(ctx, x) {
		return silent(x.Name, x)
	}
	err = m.peers.Node(x, 0)(ctx, func(ctx context.Context, c peer.Conn) error { return f(ctx, c.BenchServiceClient) })
	switch e, coded := errors.AsType[*connect.Error](err); {
	case !coded:
		return err
	case e.Code() == connect.CodeUnimplemented:
		return fmt.Errorf("%s runs an older release, which cannot take part in a benchmark: upgrade overlayd there to 0.3.0 or later",
			x.Name)
	case connect.IsWireError(err) && e.Code() != connect.CodeCanceled:
		return fmt.Errorf("%s: %s", x.Name, e.Message())
	}
	m.log.Debug("lost the connection of a benchmark", "peer", x.Name, "error", err)
	return fmt.Errorf("%s stopped answering during the benchmark: check that overlayd runs there, or limit the load with --rate", x.Name)
}

func (s services) Bench(ctx context.Context, stream *connect.BidiStream[peerv1.BenchRequest, peerv1.BenchResponse]) error {
	receive, err := handler[benchReceiver](s.handlers, connect.CodeUnimplemented, "this node runs no benchmarks")
	if err != nil {
		return err
	}
	from := s.peers.Newest().Node(peer.CallerOf(ctx).NodeID)
	if from == nil {
		return peer.Errorf(connect.CodeUnavailable, "this node has no replica of the cluster yet: try again")
	}
	return receive(ctx, from, stream)
}
