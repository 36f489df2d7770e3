package controlplane

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// maxAnnouncement limits an announcement, in bytes. A container takes about 300.
const maxAnnouncement = 1 << 20

type listener func(ctx context.Context, node string, b *statev1.Batch)

// Announce tells another node of the changes to this node's endpoints that the managers do not know yet. It needs no leader, and
// changes no replica. A node of an earlier release ignores it.
func (n *Node) Announce(ctx context.Context, to *statev1.Node, b *statev1.Batch) error {
	m, err := n.current()
	if err != nil {
		return err
	}
	_, err = peer.Ask(ctx, m.peers.Node(to, peer.CallTimeout), peer.Conn.Announce, b)
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		return nil
	}
	return err
}

// OnAnnouncement sets the handler for Announce of other nodes. The ID of the node is authenticated. The batch is unchecked.
func (n *Node) OnAnnouncement(f func(ctx context.Context, node string, b *statev1.Batch)) {
	register(&n.handlers, listener(f))
}

func (s services) announced(ctx context.Context, b *statev1.Batch) (*emptypb.Empty, error) {
	receive, err := handler[listener](s.handlers, connect.CodeUnavailable, "this node has just started: try again")
	if err != nil {
		return nil, err
	}
	receive(ctx, peer.CallerOf(ctx).NodeID, b)
	return &emptypb.Empty{}, nil
}
