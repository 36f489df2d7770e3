package service

import (
	"context"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Live returns the nodes, networks and container endpoints from the local replica. It queries a manager only for the
// leader. The result is empty outside a cluster.
func (s *Service) Live(ctx context.Context) *overlaydv1.GetLiveResponse {
	out := &overlaydv1.GetLiveResponse{}
	if self, _ := s.cp.Self(); self == "" {
		return out
	}
	out.Nodes, out.Networks = s.showNodes(ctx), s.showNetworks()
	here := s.agent.Attached()
	for _, e := range s.cp.Tables().Endpoints("", "") {
		e = s.agent.Table.Local(e)
		if e != nil && !endpoint.Idle(e) {
			out.Endpoints = append(out.Endpoints, s.showEndpoint(e, here))
		}
	}
	return out
}
