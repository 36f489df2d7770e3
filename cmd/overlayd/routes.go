package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/balancer"
	"github.com/overlayd/overlayd/cmd/internal/discovery/names"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

// resolversEvery is the interval for changes that cause no event, such as a new resolver.
const resolversEvery = 30 * time.Second

var routesCheck = &health.Check{
	Name: "encrypted_routes", Level: slog.LevelError, Once: true, Message: "cannot update the routes of encrypted subnets; will retry",
	Effect: "packets for these subnets may leave in clear text by the default route",
	Remedy: "run overlayd with CAP_NET_ADMIN, on a kernel with policy routing",
}

var portCheck = &health.Check{
	Name: "vxlan_port_rules", Level: slog.LevelWarn, Once: true, Message: "cannot close the VXLAN port to containers; will retry",
	Effect: "a container with egress can send frames into any unencrypted network",
	Remedy: "load the kernel modules nf_tables and nft_fib_inet",
}

var membershipCheck = &health.Check{
	Name:    "membership_missing",
	Loss:    true,
	Level:   slog.LevelError,
	Message: "the data directory has a replica but no node.json; keeping the rules of that cluster",
	Effect:  "this host is out of its cluster, and its containers do not reach other hosts",
	Remedy:  "restore node.json and restart overlayd, or join the cluster again",
}

// clusterRules passes to the host's ruleset what it must protect even without containers: the VXLAN port and the encrypted subnets.
type clusterRules struct {
	rules  *ruleset.Applier
	cfg    *config.Config
	cp     *controlplane.Node // nil: there are only static networks
	wake   loop.Signal
	health *health.Tracker
	// former is the replica of a membership whose node.json is lost, or nil. Leaving a cluster deletes both files.
	former *state.Replica
}

// newClusterRules installs the rules from the local replica. This must precede the readiness notification, after
// which Docker starts containers.
func newClusterRules(rules *ruleset.Applier, cfg *config.Config, cp *controlplane.Node, log *slog.Logger) *clusterRules {
	r := &clusterRules{rules: rules, cfg: cfg, cp: cp, wake: loop.NewSignal(), health: health.New(log)}
	r.findFormer()
	r.reconcile()
	return r
}

func (r *clusterRules) findFormer() {
	if r.cp == nil {
		return
	}
	if self, _ := r.cp.Self(); self != "" {
		return
	}
	t, err := controlplane.ReadCopy(r.cfg.DataDir)
	if err != nil || t.Index() == 0 {
		return
	}
	r.former = t
	r.health.SetText(membershipCheck, "", "the data directory "+r.cfg.DataDir+" has the state of a cluster, but node.json is missing")
}

// Run follows the cluster until ctx ends, and leaves the rules in place.
func (r *clusterRules) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { r.watchState(ctx) })
	loop.Run(ctx, r.wake, r.reconcile)
	r.reconcile() // the node may have left just now
	return nil
}

func (r *clusterRules) watchState(ctx context.Context) {
	w := r.cp.Watch()
	defer w.Close()
	for {
		u, err := w.Next(ctx)
		if err != nil {
			return // ctx has ended
		}
		if u.Replaced || slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool {
			return d.Network.GetEncrypted() || d.RemovedNetwork != "" || d.Node != nil || d.RemovedNode != ""
		}) {
			r.wake.Notify()
		}
	}
}

// reconcile returns when it is due again.
func (r *clusterRules) reconcile() time.Duration {
	var t *state.Replica
	if r.cp != nil {
		self, _ := r.cp.Self()
		if self != "" {
			r.former = nil
			r.health.Set(membershipCheck, "", nil)
		}
		t = cmp.Or(r.former, r.cp.Tables())
		if self != "" && t.Index() == 0 {
			return loop.Idle // a member that lost its replica keeps its rules until it has fetched the state
		}
	}
	c := clusterOf(r.cfg, t)
	rules, routes := r.rules.SetCluster(c)
	if routes != nil {
		routes = fmt.Errorf("cannot update the routes of encrypted subnets: %w", routes)
	}
	r.health.Set(routesCheck, "", routes)
	r.health.Set(portCheck, "", rules)
	if len(c.Encrypted) == 0 && rules == nil && routes == nil {
		return loop.Idle
	}
	return loop.UntilWhole(time.Now(), resolversEvery)
}

// findings reports a failure to doctor. r may be nil.
func (r *clusterRules) findings() []*overlaydv1.Finding {
	if r == nil {
		return nil
	}
	return api.FindingsOf(r.health.Problems())
}

// clusterOf returns what the host protects, given its replica, which may be nil.
func clusterOf(cfg *config.Config, t *state.Replica) ruleset.Cluster {
	c := ruleset.Cluster{VXLANPort: uint16(cfg.Underlay.Port)}
	for _, n := range cfg.VTEP(nil).Networks {
		c.Nodes = append(c.Nodes, n.Peers...)
	}
	if t != nil && t.Index() > 0 {
		for _, n := range t.Nodes() {
			c.Nodes = append(c.Nodes, convert.Addrs(n.Addresses)...)
			c.VXLANPort = cmp.Or(uint16(n.VxlanPort), c.VXLANPort) // all nodes have the same
		}
		for _, n := range t.Networks() {
			if n.Encrypted && n.Docker == nil { // hosts are not on the networks that Docker creates
				c.Encrypted = append(c.Encrypted, convert.Prefixes(n.Subnets)...)
			}
		}
	}
	if len(c.Encrypted) > 0 {
		c.Except = names.HostResolvers()
	}
	slices.SortFunc(c.Nodes, netip.Addr.Compare)
	c.Nodes = slices.Compact(c.Nodes)
	return c
}

// installRoutes implements --routes-only. It installs the rules and routes from the configuration and the replica in the data directory.
func installRoutes(cfg *config.Config, log *slog.Logger) error {
	t := state.NewReplica()
	if cfg.DataDir != "" {
		var err error
		t, err = controlplane.ReadCopy(cfg.DataDir)
		if err != nil {
			return err
		}
	}
	host, err := endpoint.ThisHost()
	if err != nil {
		return err
	}
	applied := agent.ReadApplied(runtimePrefix(cfg), host.Boot)
	kernelIsNewer := t.Node(applied.Node) != nil && t.Index() < applied.Index
	cluster := clusterOf(cfg, t)
	if len(cluster.Nodes) == 0 || kernelIsNewer {
		return nil
	}
	applier := ruleset.New(log)
	var underlay error
	if t.Index() > 0 {
		underlay = uplink.Restore(uplinkConfig(cfg, applier, func() uint16 { return cluster.VXLANPort }), t)
	}
	rules, routes := applier.SetCluster(cluster)
	if nft.Unsupported(rules) { // the daemon reports that
		rules = nil
	}
	return errors.Join(underlay, rules, routes, closePorts(applier, cfg.DataDir, t), applier.Close())
}

// closePorts restricts the published ports of services, because Docker's mesh starts even if the daemon does not.
func closePorts(applier *ruleset.Applier, dataDir string, t *state.Replica) error {
	self := "" // if node.json is damaged, any node's gateway interface counts
	if own, err := identity.Load(dataDir); err == nil {
		self = own.NodeID()
	}
	services := map[uint32]*balance.Services{}
	balancer.ClosePorts(services, t, self, false)
	if len(services) == 0 {
		return nil
	}
	written, err := ruleset.HasServices()
	if err != nil || written { // a daemon's rules have the backends too
		return err
	}
	return applier.SetServices(services)
}
