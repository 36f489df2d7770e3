package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/overlayd/overlayd/cmd/internal/apiserver/publish"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// portsTurn is held from the choice of free ports until they are published, and while an update reads and replaces a list of ports.
const portsTurn = "published ports"

// publishFirst publishes the ports of a new endpoint. Its results are those of Agent.PublishForRuntime.
func (s *Service) publishFirst(
	ctx context.Context, id string, req *overlaydv1.AddEndpointRequest,
) (own, closed []vtep.Published, err error) {
	end, err := s.turns.take(ctx, portsTurn)
	if err != nil {
		return nil, nil, err
	}
	defer end()
	own, origin, err := publish.Add(nil, req.Publish, s.portsOfOthers(id))
	if err != nil {
		return nil, nil, err
	}
	if req.PublishHeld {
		own, closed, err = s.agent.PublishForRuntime(id, own)
	} else {
		_, err = s.agent.Publish(id, own)
	}
	return own, closed, publishError(err, 0, origin)
}

// republish changes the published ports of an endpoint, and returns a function that reverts that.
func (s *Service) republish(
	ctx context.Context, e *statev1.Endpoint, req *overlaydv1.UpdateEndpointRequest,
) (undo func() error, err error) {
	end, err := s.turns.take(ctx, portsTurn)
	if err != nil {
		return nil, err
	}
	defer end()
	r := s.agent.Table.Get(e.Id)
	if r == nil {
		where := cmp.Or(s.cp.Tables().Node(e.Node).GetName(), e.Node)
		return nil, api.Errorf(api.Refused, "endpoint", "it is on node %s, which owns its published ports: run this there", where)
	}
	kept, err := publish.Remove(r.Published, req.Unpublish)
	if err != nil {
		return nil, err
	}
	ports, origin, err := publish.Add(kept, req.Publish, s.portsOfOthers(e.Id))
	if err != nil {
		return nil, err
	}
	undo, err = s.agent.Publish(e.Id, ports)
	return undo, publishError(err, len(kept), origin)
}

// portsOfOthers returns the ports of all endpoints of this host but one, also those on standby.
func (s *Service) portsOfOthers(id string) (ports []vtep.Published) {
	for _, r := range s.agent.Table.All() {
		if r.ID != id {
			ports = append(append(ports, r.Published...), r.Standby...)
		}
	}
	return ports
}

// standbyWarning says why ports are not published on a network.
func standbyWarning(n *statev1.Network, closed []vtep.Published) string {
	ports := "port " + closed[0].String()
	if len(closed) > 1 {
		ports += fmt.Sprintf(" and %d more", len(closed)-1)
	}
	if !n.WayOut {
		return fmt.Sprintf("network %s is internal: publishing %s waits until the container is on a network that is not", n.Name, ports)
	}
	return fmt.Sprintf("network %s lacks the address family: publishing %s waits until the container is on a network that has it",
		n.Name, ports)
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
