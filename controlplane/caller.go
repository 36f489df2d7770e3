package controlplane

import (
	"context"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// CallingWorker reports whether ctx belongs to a request of a node that is not a manager, and returns that node's ID.
// It returns false for requests of the local API.
//
// The role comes from the current state, because a certificate outlives a demotion. A handler that streams has to
// call CallingWorker again for each message.
func (n *Node) CallingWorker(ctx context.Context) (id string, ok bool) {
	id = caller(ctx).NodeID
	if id == "" {
		return "", false
	}
	if m := n.member.Load(); m != nil {
		if x, _ := m.lookUp(id); x.GetRole() == statev1.Role_ROLE_MANAGER {
			return "", false
		}
	}
	return id, true
}
