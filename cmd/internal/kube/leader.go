package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/cmd/internal/cniconf"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	// unreachableAfter is how long gossip may miss a node before its Node gets NetworkUnavailable.
	unreachableAfter = 30 * time.Second
	// annotateTime is how long an agent has to annotate its Node after the daemon has joined.
	annotateTime      = 15 * time.Second
	controlPlaneLabel = "node-role.kubernetes.io/control-plane"
)

// leader performs the cluster-wide tasks. It acts only on the Raft leader, so the agents need no election of their own.
type leader struct {
	kube     *client
	daemon   *api.Client
	settings settings
	log      *slog.Logger

	member, cluster string               // the IDs of this node and of its cluster
	downSince       map[string]time.Time // by ID
}

func leads(view *overlaydv1.GetLocalViewResponse) bool {
	return view.GetRaft().GetRole() == api.ManagerLeader
}

func (l *leader) reconcile(ctx context.Context) error {
	view, _ := l.daemon.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{}) // membership reports these errors
	old, _ := l.kube.cachedRecord()
	if !leads(view) || old == nil {
		l.downSince = nil
		return nil
	}
	if view.NodeId != l.member {
		res, err := l.daemon.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
		if err != nil {
			return daemonProblem("ask the daemon", err)
		}
		l.member, l.cluster = view.NodeId, res.Status.ClusterId
	}
	if old.Founder != "" || old.Cluster != "" && old.Cluster != l.cluster {
		return nil // this cluster is being replaced
	}
	listed, err := l.daemon.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	if err != nil {
		return daemonProblem("list the nodes", err)
	}
	nodes := l.kube.cachedNodes()
	members := l.describe(listed.Nodes, nodes, old)
	r, err := l.publish(ctx, old, members)
	if r == nil {
		return err
	}
	changed, removeErr := l.removeGone(ctx, listed.Nodes, nodes, r)
	if !changed {
		err = errors.Join(err, l.changeRole(ctx, members, view.Raft))
	}
	return errors.Join(err, removeErr, l.markUnreachable(ctx, members, nodes), l.applySettings(ctx, old, r, nodes))
}

func (l *leader) describe(listed []*overlaydv1.Node, nodes []*corev1.Node, r *record) (out []member) {
	annotated, named, downSince := byMember(nodes), byMemberName(nodes), map[string]time.Time{}
	for _, x := range listed {
		m := member{id: x.Id, name: x.Name, manager: x.Role == api.RoleManager, leader: x.Self}
		if x.Status != api.NodeReady {
			downSince[x.Id] = cmp.Or(l.downSince[x.Id], time.Now())
			m.down = max(1, time.Since(downSince[x.Id]))
		}
		if n := annotated[x.Id]; n != nil {
			_, m.controlPlane = n.Labels[controlPlaneLabel]
			m.zone, m.created, m.leaving = n.Labels[corev1.LabelTopologyZone], n.CreationTimestamp.Time, n.Spec.Unschedulable
		} else {
			m.foreign = named[x.Name] == nil && !slices.Contains(r.Members, x.Id)
			m.leaving = !m.foreign
		}
		out = append(out, m)
	}
	l.downSince = downSince
	return out
}

// publish creates the pod network if it is missing, and keeps the Secret current. It returns a record also if only the network fails.
func (l *leader) publish(ctx context.Context, old *record, members []member) (*record, error) {
	tokens, err := l.daemon.GetTokens(ctx, &overlaydv1.GetTokensRequest{Role: api.RoleWorker})
	networks, listErr := l.daemon.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
	if err := cmp.Or(err, listErr); err != nil {
		return nil, daemonProblem("read the cluster's state", err)
	}
	r := &record{Cluster: l.cluster, Token: tokens.Tokens.Worker, Remotes: tokens.Tokens.Remotes, Shared: slices.ContainsFunc(networks.Networks, isForeign)}
	for _, m := range members {
		if m.manager {
			r.Managers = append(r.Managers, m.id)
		}
		if r.Shared = r.Shared || m.foreign; !m.foreign {
			r.Members = append(r.Members, m.id)
		}
	}
	if pods := slices.DeleteFunc(networks.Networks, isForeign); len(pods) > 0 {
		r.Encrypted = pods[0].Encrypted
		r.Subnets, err = parseSubnets(strings.Join(pods[0].Subnets, ","))
	} else {
		r.settings, err = l.createNetwork(ctx, cmp.Or(old.settings, l.settings))
	}
	return r, errors.Join(err, l.kube.swap(ctx, old, r))
}

func (l *leader) createNetwork(ctx context.Context, s settings) (_ settings, err error) {
	if s.Subnets == "" {
		if s.Subnets, err = defaultSubnets(ctx, l.kube, cmp.Or(l.kube.self(), new(corev1.Node))); err != nil {
			return s, err
		}
	}
	_, err = l.daemon.CreateNetwork(ctx, &overlaydv1.CreateNetworkRequest{
		Name: networkName, Subnets: strings.Split(s.Subnets, ","), Encrypted: s.Encrypted, Internal: true, IgnoreRoutes: true, // each agent checks its routes
	})
	if err != nil {
		return s, &problem{"NoPodNetwork", "cannot create the pod network: " + api.Message(err), "check OVERLAYD_SUBNETS in the DaemonSet"}
	}
	return s, nil
}

// gone returns the members whose Node is deleted, or has lost its data directory.
func gone(listed []*overlaydv1.Node, nodes []*corev1.Node, r *record) []*overlaydv1.Node {
	annotated, named := byMember(nodes), byMemberName(nodes)
	return slices.DeleteFunc(slices.Clone(listed), func(x *overlaydv1.Node) bool {
		mayAnnotate := named[x.Name] != nil && (x.Status == api.NodeReady || time.Since(x.Joined.AsTime()) < annotateTime)
		return x.Self || annotated[x.Id] != nil || mayAnnotate || !slices.Contains(r.Members, x.Id)
	})
}

func (l *leader) removeGone(ctx context.Context, listed []*overlaydv1.Node, nodes []*corev1.Node, r *record) (changed bool, err error) {
	if listed = gone(listed, nodes, r); len(listed) == 0 {
		return false, nil
	}
	if nodes, err = l.kube.currentNodes(ctx); err != nil {
		return false, err
	}
	for _, x := range gone(listed, nodes, r) {
		if _, failed := l.daemon.RemoveNode(ctx, &overlaydv1.RemoveNodeRequest{Node: x.Id, Force: true}); failed != nil {
			err = daemonProblem("remove the node "+x.Name, failed)
			continue
		}
		l.log.Info("removed a member whose Node is gone", "node", x.Name)
		changed = true
	}
	return changed, err
}

func (l *leader) changeRole(ctx context.Context, members []member, raft *overlaydv1.RaftView) error {
	who, role := nextRole(members)
	catchingUp := slices.ContainsFunc(members, func(m member) bool { return m.manager && m.down == 0 && !slices.Contains(raft.Voters, m.name) })
	if role == "" || catchingUp {
		return nil
	}
	if _, err := l.daemon.UpdateNode(ctx, &overlaydv1.UpdateNodeRequest{Node: who.id, Role: role}); err != nil {
		return daemonProblem(fmt.Sprintf("make %s a %s", who.name, role), err)
	}
	l.log.Info("changed the role of a node", "node", who.name, "role", role)
	return nil
}

// markUnreachable keeps new pods off the nodes that gossip misses. If it misses most, the fault is probably the leader's.
func (l *leader) markUnreachable(ctx context.Context, members []member, nodes []*corev1.Node) (err error) {
	annotated, most := byMember(nodes), 2*count(members, func(m member) bool { return m.down > 0 }) > len(members)
	for _, m := range members {
		n := annotated[m.id]
		if n == nil {
			continue
		}
		switch reason := condition(n, corev1.NodeNetworkUnavailable).Reason; {
		case reason == reasonReady && m.down > unreachableAfter && !most:
			err = cmp.Or(l.kube.setNetwork(ctx, n, reasonUnreachable), err)
		case reason == reasonUnreachable && m.down == 0:
			err = cmp.Or(l.kube.setNetwork(ctx, n, reasonReady), err)
		}
	}
	return err
}

// applySettings rebuilds the cluster once all agents have other settings than the pod network, which cannot be changed in place.
func (l *leader) applySettings(ctx context.Context, old, r *record, nodes []*corev1.Node) error {
	want := l.settings.over(r.settings)
	if want == r.settings {
		return nil
	}
	refuse := func(why, remedy string) error {
		return &problem{"SettingsNotApplied", fmt.Sprintf("the pod network keeps the settings %s, because %s", asJSON(r.settings), why), remedy}
	}
	if r.Shared {
		return refuse("a change rebuilds the cluster, which has hosts or networks outside Kubernetes", "remove those, or restore the variables of the DaemonSet")
	}
	for _, n := range nodes {
		if its := n.Annotations[settingsAnnotation]; its != "" && its != string(asJSON(l.settings)) && silentFor(n, time.Now()) == 0 {
			return refuse("some nodes still have other variables", "wait for `kubectl -n overlayd rollout status daemonset overlayd`")
		}
		blocks, _ := podCIDRs(n)
		for _, block := range blocks {
			if cniconf.Fits(block, r.prefixes()) && !cniconf.Fits(block, want.prefixes()) {
				return refuse("the new subnets lack podCIDRs that are in use", "correct OVERLAYD_SUBNETS in the DaemonSet")
			}
		}
		if slices.ContainsFunc(convert.Addrs(addresses(n)), func(a netip.Addr) bool { return convert.Contains(want.prefixes(), a) }) {
			return refuse("the new subnets contain addresses of nodes", "correct OVERLAYD_SUBNETS in the DaemonSet")
		}
	}
	l.log.Info("rebuilding the cluster with new settings", "subnets", want.Subnets, "encrypted", want.Encrypted)
	return l.kube.swap(ctx, old, &record{settings: want, Founder: l.kube.node})
}
