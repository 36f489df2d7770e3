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

	"connectrpc.com/connect"
	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/cmd/internal/cni/cniconf"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/membership"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// unreachableAfter is how long gossip may miss a node before its Node gets NetworkUnavailable.
const unreachableAfter = 30 * time.Second

// leader performs the cluster-wide tasks. It acts only on the Raft leader, so the agents need no election of their own.
type leader struct {
	kube      *client
	daemon    *api.Client
	variables variables
	log       *slog.Logger

	member, cluster string // the IDs of this node and of its cluster
	members         membership.Reconciler
}

func leads(view *overlaydv1.GetLocalViewResponse) bool {
	return view.GetRaft().GetRole() == api.ManagerLeader
}

func (l *leader) reconcile(ctx context.Context) error {
	view, _ := l.daemon.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{}) // the joiner reports these errors
	old, _ := l.kube.cachedRecord()
	if !leads(view) || old == nil {
		l.members.Reset()
		return nil
	}
	if old.discarded { // the cache of Nodes may be behind, and not the Secret
		current, err := l.kube.currentRecord(ctx)
		if err != nil {
			return err
		}
		old = current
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
	nodes := l.kube.cachedNodes()
	from := &source{kube: l.kube, daemon: l.daemon, admitted: admitted(old, nodes)}
	l.members.Source, l.members.Daemon, l.members.Log = from, l.daemon, l.log
	pass, failed := l.members.Reconcile(ctx, view.Raft)
	if failed != nil && len(pass.Steps) == 0 { // there was no list
		return failed
	}
	r, err := l.publish(ctx, old, pass.Members, from.admitted)
	if r == nil {
		return errors.Join(failed, err)
	}
	return errors.Join(failed, err, l.markUnreachable(ctx, pass.Members, nodes), l.applySettings(ctx, old, r, nodes))
}

// publish creates the pod network if it is missing, and keeps the Secret current. It returns a record also if only the network fails.
func (l *leader) publish(ctx context.Context, old *record, members []membership.Member, admitted []string) (*record, error) {
	tokens, err := l.daemon.GetTokens(ctx, &overlaydv1.GetTokensRequest{Role: api.RoleWorker})
	networks, listErr := l.daemon.ListClusterNetworks(ctx, &overlaydv1.ListClusterNetworksRequest{})
	if err := cmp.Or(err, listErr); err != nil {
		return nil, daemonProblem("read the cluster's state", err)
	}
	r := &record{
		Cluster: l.cluster,
		Token:   tokens.Tokens.Worker,
		Remotes: tokens.Tokens.Remotes,
		Shared:  slices.ContainsFunc(networks.Networks, isForeign),
	}
	for _, m := range members {
		if m.Manager {
			r.Managers = append(r.Managers, m.ID)
		}
		r.Shared = r.Shared || m.Foreign
		if slices.Contains(admitted, m.ID) {
			r.Members = append(r.Members, m.ID)
		}
	}
	if pods := slices.DeleteFunc(networks.Networks, isForeign); len(pods) > 0 {
		r.settings, err = settingsOf(pods[0])
	} else {
		r.settings, err = l.createNetwork(ctx, l.variables.over(existingSettings(old, l.kube.cachedNodes(), settings{})))
	}
	return r, errors.Join(err, l.kube.swap(ctx, old, r))
}

func (l *leader) createNetwork(ctx context.Context, s settings) (_ settings, err error) {
	if s.Subnets == "" {
		s.Subnets, err = defaultSubnets(ctx, l.kube, cmp.Or(l.kube.self(), new(corev1.Node)))
		if err != nil {
			return s, err
		}
	}
	_, err = l.daemon.CreateNetwork(ctx, &overlaydv1.CreateNetworkRequest{
		Name:         networkName,
		Subnets:      strings.Split(s.Subnets, ","),
		Encrypted:    s.Encrypted,
		Internal:     true,
		IgnoreRoutes: true, // each agent checks its routes
	})
	if err != nil {
		return s, &problem{"NoPodNetwork", "cannot create the pod network: " + api.Message(err), "check OVERLAYD_SUBNETS in the DaemonSet"}
	}
	return s, nil
}

// markUnreachable keeps new pods off the nodes that gossip misses. If it misses most, the fault is probably the leader's.
func (l *leader) markUnreachable(ctx context.Context, members []membership.Member, nodes []*corev1.Node) (err error) {
	down := slices.DeleteFunc(slices.Clone(members), func(m membership.Member) bool { return m.Down == 0 })
	annotated, most := byMember(nodes), 2*len(down) > len(members)
	for _, m := range members {
		n := annotated[m.ID]
		if n == nil {
			continue
		}
		switch reason := condition(n, corev1.NodeNetworkUnavailable).Reason; {
		case reason == reasonReady && m.Down > unreachableAfter && !most:
			err = cmp.Or(l.kube.setNetwork(ctx, n, reasonUnreachable), err)
		case reason == reasonUnreachable && m.Down == 0:
			err = cmp.Or(l.kube.setNetwork(ctx, n, reasonReady), err)
		}
	}
	return err
}

// applySettings rebuilds the cluster once all agents have other settings than the pod network, which cannot be changed in place.
func (l *leader) applySettings(ctx context.Context, old, r *record, nodes []*corev1.Node) error {
	want := l.variables.over(r.settings)
	if want == r.settings {
		return nil
	}
	refuse := func(why, fix string) error {
		return &problem{
			reason: "SettingsNotApplied",
			text:   fmt.Sprintf("the pod network keeps the settings %s, because %s", asJSON(r.settings), why),
			fix:    fix,
		}
	}
	if r.Shared {
		return refuse("a change rebuilds the cluster, which has hosts or networks outside Kubernetes",
			"remove those with `overlayctl node rm` and `overlayctl network rm`, or restore the variables of the DaemonSet")
	}
	if !want.Encrypted {
		res, err := l.daemon.GetSettings(ctx, &overlaydv1.GetSettingsRequest{})
		if err != nil && connect.CodeOf(err) != connect.CodeUnimplemented {
			return daemonProblem("read the cluster's settings", err)
		}
		if res.GetSettings().GetEncryptNetworks() {
			return refuse("the cluster encrypts every new network",
				"set OVERLAYD_ENCRYPT=true in the DaemonSet, or run `overlayctl cluster update --encrypt-networks=false`")
		}
	}
	for _, n := range nodes {
		its := n.Annotations[settingsAnnotation]
		if its != "" && its != l.variables.annotation(r.settings) && silentFor(n, time.Now()) == 0 {
			return refuse("some nodes still have other variables",
				"wait for `kubectl -n "+l.kube.namespace+" rollout status daemonset overlayd`")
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
