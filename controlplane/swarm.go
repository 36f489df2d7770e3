package controlplane

import (
	"context"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// SetSwarmNode sets the handler for AskSwarmNode of managers.
func (n *Node) SetSwarmNode(h peerv1connect.SwarmNodeServiceHandler) { register(&n.handlers, h) }

// AskSwarmNode calls ask with a client for a node, at the addresses in x. An older release answers with connect.CodeUnimplemented.
func (n *Node) AskSwarmNode(
	ctx context.Context, x *statev1.Node, ask func(context.Context, peerv1connect.SwarmNodeServiceClient) error,
) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	return m.peers.Node(x, peer.CallTimeout)(ctx, func(ctx context.Context, c peer.Conn) error {
		return ask(ctx, c.SwarmNodeServiceClient)
	})
}

// swarmService passes the requests of managers to the daemon's handler.
type swarmService struct{ node *Node }

type swarmHandler = peerv1connect.SwarmNodeServiceHandler

func serveSwarm[Req, Res any](
	ctx context.Context, n *Node, method func(swarmHandler, context.Context, *Req) (*Res, error), req *Req,
) (*Res, error) {
	if _, worker := n.CallingWorker(ctx); worker {
		return nil, peer.Errorf(connect.CodePermissionDenied, "only managers may ask for this node's Swarm")
	}
	h, err := handler[swarmHandler](&n.handlers, connect.CodeNotFound, "this node has no Docker engine configured")
	if err != nil {
		return nil, err
	}
	return method(h, ctx, req)
}

func (s swarmService) GetSwarmNode(ctx context.Context, req *peerv1.GetSwarmNodeRequest) (*peerv1.GetSwarmNodeResponse, error) {
	return serveSwarm(ctx, s.node, swarmHandler.GetSwarmNode, req)
}

func (s swarmService) GetManagedSwarm(ctx context.Context, req *peerv1.GetManagedSwarmRequest) (*peerv1.GetManagedSwarmResponse, error) {
	return serveSwarm(ctx, s.node, swarmHandler.GetManagedSwarm, req)
}

func (s swarmService) Renumber(ctx context.Context, req *peerv1.RenumberRequest) (*peerv1.RenumberResponse, error) {
	return serveSwarm(ctx, s.node, swarmHandler.Renumber, req)
}
