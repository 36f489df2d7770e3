package service

import (
	"cmp"
	"context"
	"slices"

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
	t, raft, here := s.cp.Tables(), s.raft(ctx), s.agent.Attached()
	for _, n := range t.Nodes() {
		out.Nodes = append(out.Nodes, s.show(n, raft))
	}
	slices.SortFunc(out.Nodes, func(a, b *overlaydv1.Node) int { return cmp.Compare(a.Name, b.Name) })
	for _, n := range t.Networks() {
		out.Networks = append(out.Networks, s.showNetwork(n))
	}
	slices.SortFunc(out.Networks, func(a, b *overlaydv1.ClusterNetwork) int { return cmp.Compare(a.Name, b.Name) })
	for _, e := range t.Endpoints("", "") {
		if e = s.agent.Table.Local(e); e != nil && !endpoint.Idle(e) {
			out.Endpoints = append(out.Endpoints, s.showEndpoint(e, here))
		}
	}
	return out
}
