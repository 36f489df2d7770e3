package service

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// gatewayRemovals tracks pending requests to remove gateway interfaces. These appear in endpoint listings, so a script
// that removes all endpoints may name one before the containers that need it. The interface is removed with the last of
// those containers, or a minute later if this node loses the request.
type gatewayRemovals struct {
	mu    sync.Mutex
	asked map[string]bool // by ID of the endpoint
}

// ask notes the request to remove a gateway interface.
func (r *gatewayRemovals) ask(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.asked == nil {
		r.asked = map[string]bool{}
	}
	r.asked[id] = true
}

// finish removes a node's gateway interface on a network if that was asked for and the node has no container there. It reports
// whether the interface is gone.
func (r *gatewayRemovals) finish(ctx context.Context, cp *controlplane.Node, network, node string) (gone bool, err error) {
	t := cp.Tables()
	r.mu.Lock()
	asked := maps.Clone(r.asked)
	maps.DeleteFunc(r.asked, func(id string, _ bool) bool { return t.Endpoint(id) == nil })
	r.mu.Unlock()
	if len(asked) == 0 {
		return false, nil
	}
	all := t.Endpoints(network, node)
	i := slices.IndexFunc(all, (*statev1.Endpoint).GetHost)
	if i < 0 || !asked[all[i].Id] || containers(all) > 0 {
		return i < 0, nil
	}
	_, err = cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{
		RemoveEndpoint: &statev1.RemoveEndpoint{Id: all[i].Id},
	}})
	return err == nil, err
}
