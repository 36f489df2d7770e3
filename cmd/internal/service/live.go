package service

import (
	"context"

	"github.com/overlayd/overlayd/cmd/internal/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Live shows nodes, networks and the endpoints with containers as this node's copy has them. It asks a manager only who leads.
// On a node that is in no cluster there are none.
func (s *Service) Live(ctx context.Context) *overlaydv1.GetLiveResponse {
	out := &overlaydv1.GetLiveResponse{}
	if self, _ := s.cp.Self(); self == "" {
		return out
	}
	out.Nodes, out.Networks = s.showNodes(ctx), s.showNetworks()
	here := s.agent.Attached()
	for _, e := range s.cp.Tables().Endpoints("", "") {
		if e = s.agent.Table.Local(e); e != nil && !endpoint.Idle(e) {
			out.Endpoints = append(out.Endpoints, s.showEndpoint(e, here))
		}
	}
	return out
}
