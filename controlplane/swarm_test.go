package controlplane

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
)

// A worker that learned the Swarm node ID of another one could claim its node.
func TestOnlyManagersAskForSwarmNodes(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		b.join("b", a.init("a").Worker, a)
		ask := func(from, to *Node) connect.Code {
			id, _ := to.Self()
			return connect.CodeOf(from.AskSwarmNode(a.ctx(), from.Tables().Node(id), func(ctx context.Context, c peerv1connect.SwarmNodeServiceClient) error {
				_, err := c.GetSwarmNode(ctx, &peerv1.GetSwarmNodeRequest{})
				return err
			}))
		}
		if got := ask(b.Node, a.Node); got != connect.CodePermissionDenied {
			t.Errorf("a worker gets %v", got)
		}
		if got := ask(a.Node, b.Node); got != connect.CodeNotFound { // unlike an older release, which is matched by its address
			t.Errorf("a host without Docker answers a manager with %v", got)
		}
	})
}
