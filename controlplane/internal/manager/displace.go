package manager

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// A container's fixed address takes precedence over a service address. The state refuses such a container in every release. So the
// leader moves the service, with commands that every release supports, and proposes the container again (ADR 0044).

const (
	// heldByService is a substring of that refusal.
	heldByService = " is the address of service "
	// maxMoves limits the services that one command displaces. An allowed prefix may contain several.
	maxMoves = 64
)

// proposeDisplacing is Propose, except that services give up the addresses which the command requests.
func (s *Server) proposeDisplacing(ctx context.Context, c *statev1.Command) (*statev1.Result, error) {
	res, err := s.Propose(ctx, c)
	refusal := res.GetError()
	serviceHasAddress := refusal.GetKind() == statev1.Error_KIND_EXISTS && strings.Contains(refusal.Message, heldByService)
	if c.GetSetService() != nil || !serviceHasAddress {
		return res, err
	}
	for range maxMoves {
		move := s.Store.MoveService(c)
		if move == nil {
			break
		}
		switch moved, err := s.Propose(ctx, move); {
		case err == nil:
			s.log.Info("a service gave its address to a container",
				"conflict", strings.Split(res.Error.Message, ": ")[0], "ips", moved.Endpoint.GetIps())
		case peer.Refused(err) == nil: // a refusal means that another command was faster
			return nil, err
		}
	}
	// The refusal is cached under the request ID. The new ID follows from it, so a repeated request is still applied only once.
	again := proto.CloneOf(c)
	again.RequestId += "+"
	return s.Propose(ctx, again)
}
