package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/overlayd/overlayd/cmd/internal/publish"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// portsTurn is held from the choice of free ports until they are published, and while an update reads and replaces a list of ports.
const portsTurn = "published ports"

// publishFirst publishes the ports of a new endpoint. Its results are those of publishForRuntime.
func (s *Service) publishFirst(ctx context.Context, id string, req *overlaydv1.AddEndpointRequest) (own, closed []vtep.Published, err error) {
	end, err := s.turns.take(ctx, portsTurn)
	if err != nil {
		return nil, nil, err
	}
	defer end()
	own, origin, err := publish.Add(nil, req.Publish, portsOfOthers(s.follow, id))
	if err != nil {
		return nil, nil, err
	}
	if req.PublishHeld {
		own, closed, err = publishForRuntime(s.follow, id, own)
	} else {
		err = s.follow.Publish(id, own)
	}
	return own, closed, publishError(err, 0, origin)
}

// republish changes the published ports of an endpoint, and returns a function that reverts that.
func (s *Service) republish(ctx context.Context, e *statev1.Endpoint, req *overlaydv1.UpdateEndpointRequest) (undo func() error, err error) {
	end, err := s.turns.take(ctx, portsTurn)
	if err != nil {
		return nil, err
	}
	defer end()
	before, here := s.follow.Published(e.Id)
	if !here {
		where := e.Node
		if n := s.cp.Tables().Node(e.Node); n != nil {
			where = n.Name
		}
		return nil, api.Errorf(api.Refused, "endpoint", "it is on node %s, whose ports it is about: run this there", where)
	}
	kept, err := publish.Remove(before, req.Unpublish)
	if err != nil {
		return nil, err
	}
	ports, origin, err := publish.Add(kept, req.Publish, portsOfOthers(s.follow, e.Id))
	if err != nil {
		return nil, err
	}
	restore := dropStandby(s.follow, e.Id, ports)
	if err := s.follow.Publish(e.Id, ports); err != nil {
		restore()
		return nil, publishError(err, len(kept), origin)
	}
	return func() error {
		defer restore()
		return s.follow.Publish(e.Id, before)
	}, nil
}

// portsOfOthers returns the ports of all endpoints of this host but one, also those that wait to be published.
func portsOfOthers(f *Follower, id string) (ports []vtep.Published) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range f.attached {
		if a.ID != id {
			ports = append(append(ports, a.Published...), a.Standby...)
		}
	}
	return ports
}

// publishError names the element of the request whose port could not be published. The VTEP got kept older ports first, and then one
// for each element of origin.
func publishError(err error, kept int, origin []int) error {
	c, ok := errors.AsType[*vtep.ConfigError](err)
	if !ok {
		return err
	}
	field, i := "publish", 0
	if _, scanErr := fmt.Sscanf(c.Field, "publish[%d]", &i); scanErr == nil && i >= kept && i-kept < len(origin) {
		field = fmt.Sprintf("publish[%d]", origin[i-kept])
	}
	return api.Errorf(api.Refused, field, "%w", c.Err)
}
