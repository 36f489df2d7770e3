package kube

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/membership"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const controlPlaneLabel = "node-role.kubernetes.io/control-plane"

// source is the membership.Source of one pass of the leader.
type source struct {
	kube     *client
	daemon   *api.Client
	admitted []string                        // the leader writes them to the Secret after the pass
	hosts    map[string]*overlaydv1.Endpoint // the endpoint that has a member's podCIDRs, by the member's ID
}

// describe translates a Node.
func describe(n *corev1.Node) membership.Node {
	out := membership.Node{
		ID: string(n.UID), Member: n.Annotations[memberAnnotation], Name: memberName(n.Name),
		Cordoned: n.Spec.Unschedulable, Zone: n.Labels[corev1.LabelTopologyZone], Created: n.CreationTimestamp.Time,
	}
	_, out.ControlPlane = n.Labels[controlPlaneLabel]
	out.Subnets, _ = podCIDRs(n) // the Node's own agent reports that it has none
	if all := convert.Addrs(addresses(n)); len(all) > 0 {
		out.Address = all[0]
	}
	return out
}

// admitted returns the members that are Nodes, or were. A new Secret lacks them, so the managers' Nodes have a copy.
func admitted(r *record, nodes []*corev1.Node) []string {
	ids := slices.Clone(r.Members)
	for _, n := range nodes {
		ids = append(ids, strings.Fields(n.Annotations[membersAnnotation])...)
	}
	return ids
}

// List implements membership.Source.
func (s *source) List(ctx context.Context, members []membership.Member, fresh bool) (list membership.List, err error) {
	s.hosts = map[string]*overlaydv1.Endpoint{}
	for e, err := range s.daemon.Endpoints(ctx, networkName, "") {
		if kind, _ := api.Info(err); err != nil && kind != api.NotFound { // a new cluster has no network yet
			return list, daemonProblem("list the podCIDRs in use", err)
		} else if len(convert.Blocks(e)) > 0 {
			s.hosts[e.NodeId] = e
		}
	}
	for i, m := range members {
		members[i].Subnets = slices.SortedFunc(slices.Values(convert.Blocks(s.hosts[m.ID])), netip.Prefix.Compare)
	}
	nodes := s.kube.cachedNodes()
	if fresh {
		nodes, err = s.kube.currentNodes(ctx)
		if err != nil {
			return list, err
		}
	}
	list = membership.List{Admitted: s.admitted, ChooseManagers: true, Cached: !fresh}
	for _, n := range nodes {
		list.Nodes = append(list.Nodes, describe(n))
	}
	return list, nil
}

// Admit implements membership.Source.
func (s *source) Admit(_ context.Context, steps []membership.Step) error {
	for _, step := range steps {
		s.admitted = append(s.admitted, step.Member.ID)
	}
	return nil
}

// Renumber frees a member's former podCIDRs, because the member may be down while another Node needs them. The member's own agent
// takes the new address and podCIDRs.
func (s *source) Renumber(ctx context.Context, step membership.Step) error {
	differs := func(n membership.Node) bool {
		_, subnets := membership.Differs(n, step.Member)
		return n.Member == step.Member.ID && subnets
	}
	if !differs(step.Node) {
		return nil
	}
	nodes, err := s.kube.currentNodes(ctx) // the step may come from the cache
	if err != nil || !slices.ContainsFunc(nodes, func(n *corev1.Node) bool { return differs(describe(n)) }) {
		return err
	}
	return release(ctx, s.daemon, s.hosts[step.Member.ID])
}

// hints returns where the API has the members. r may be nil.
func hints(nodes []*corev1.Node, r *record) (out []*overlaydv1.NodeHint) {
	for id, n := range byMember(nodes) {
		if a := describe(n).Address; a.IsGlobalUnicast() && a.Zone() == "" {
			out = append(out, &overlaydv1.NodeHint{Id: id, Address: a.String(), Manager: r != nil && slices.Contains(r.Managers, id)})
		}
	}
	return out
}

// sendHints lets the daemon find managers that have moved. Their new addresses cannot enter the state without a quorum.
func sendHints(ctx context.Context, c *client, daemon *api.Client) error {
	r, _ := c.cachedRecord() // the joiner reports the error
	_, err := daemon.SetHints(ctx, &overlaydv1.SetHintsRequest{Nodes: hints(c.cachedNodes(), r)})
	return daemonProblem("pass on the addresses of the Nodes", err)
}
