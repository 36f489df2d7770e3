package main

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/pathprobe"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/doctor/collect"
	"github.com/overlayd/overlayd/cmd/internal/doctor/volumes"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// snapshot collects the facts of this host. Without a test, it contacts only the nodes that have fallen silent. It fails only if
// the container of the examination cannot be watched.
func (n *node) snapshot(ctx context.Context, e examination) (*facts.Snapshot, error) {
	var (
		test   = e.test
		s      *facts.Snapshot
		err    error
		kernel sync.WaitGroup
		begin  = time.Now()
	)
	if n.host != nil {
		kernel.Go(func() {
			if test {
				s, err = collect.Full(ctx, n.watchOptions(e))
			} else {
				s, err = collect.Quick()
			}
		})
	}
	d := n.daemonFacts(ctx, e, begin)
	kernel.Wait()
	if err != nil && e.container != "" {
		return nil, err
	}
	if s == nil {
		s = new(facts.Snapshot)
	}
	if err != nil {
		s.Skip("Left out: the host's devices and containers: %v.", err)
	}
	s.Node, s.Daemon = n.member.name(n.name), d
	if test {
		s.Tested = begin
	}
	if n.host != nil {
		n.addHostStatus(s)
		if test {
			pathprobe.Peers(s, troubled(d))
		}
	}
	s.Time = time.Now()
	return s, nil
}

// addHostStatus adds what the daemon's monitor of the host's network has seen.
func (n *node) addHostStatus(s *facts.Snapshot) {
	d, status := s.Daemon, n.host.Status()
	s.Tables = status.Tables // it covers more time than the collector's reading
	for _, b := range status.Bridges {
		if b.Clamped {
			d.Clamped = append(d.Clamped, b.Device)
		}
	}
	for _, f := range status.Findings {
		if !slices.Contains(hostfacts.Checks(), f.Check) {
			finding := &overlaydv1.Finding{Weight: api.WeightRisk, Check: f.Check, Problem: f.Problem, Remedy: f.Remedy}
			d.Problems = slices.Insert(d.Problems, 0, finding)
		}
	}
}

// collectOptions tells the collectors of overlayd's own namespaces.
func (n *node) collectOptions() collect.Options {
	o := collect.Options{Monitor: n.losses, Networks: map[string]string{}, Endpoints: map[string]string{}}
	o.Engines = engines.Host{Docker: n.engine, Podman: true}
	for _, s := range n.tun.Networks() {
		if s.Sandbox != "" {
			o.Networks[s.Sandbox] = s.Name
		}
	}
	if self := n.member.id(); self != "" {
		for _, e := range n.member.cp.Tables().Endpoints("", self) {
			o.Endpoints[convert.MACText(e.Mac)] = convert.Title(e)
		}
	}
	return o
}

// volumes returns the collector for the data of containers that share a name. It needs n.member.
func (n *node) volumes() *volumes.Collector {
	c := &volumes.Collector{Cluster: n.member.cp}
	if n.engine != "" {
		c.Engine = dockerapi.New(n.engine)
	}
	return c
}

// daemonFacts is the collector for what only the daemon knows.
func (n *node) daemonFacts(ctx context.Context, e examination, begin time.Time) *facts.Daemon {
	var (
		test       = e.test
		d          = new(facts.Daemon)
		work       sync.WaitGroup
		others     contacts
		containers []*overlaydv1.Finding
	)
	if test && e.sample {
		work.Go(func() { n.tun.TestSomePaths(ctx) })
	} else if test {
		work.Go(func() { n.tun.TestPaths(ctx) })
	}
	if test && n.host != nil {
		work.Go(func() { n.host.FindDuplicates(ctx) })
	}
	if test && n.member != nil {
		work.Go(func() { containers = n.member.explains.Inspect(ctx) })
		work.Go(func() { d.SharedNames = n.volumes().Collect(ctx) })
	}
	askCluster := func() { n.member.addClusterFacts(ctx, d, test) }
	d.Paths = n.tun.Paths()
	if n.member != nil {
		work.Go(askCluster)
		others = newContacts(n.member.cp, d.Paths)
		others.reach(ctx, d.Paths, unanswered, test)
	}
	work.Wait()
	if test {
		// The test itself loads all hosts, so retry the checks that timed out during it.
		ofManagers := func(f *overlaydv1.Finding) bool { return cause.HasCheck(f, cause.CheckManagers, cause.CheckManager) }
		if slices.ContainsFunc(d.Problems, ofManagers) {
			work.Go(askCluster)
		}
		d.Paths = others.confirm(ctx, begin, n.tun.Paths)
		work.Wait()
	}
	if n.member != nil {
		others.findLeader(ctx, n.member.cp)
		id, _ := n.member.cp.Self()
		d.InCluster = id != ""
	}
	if test && others.oneWay(d.Paths) {
		n.member.addReach(ctx, d)
	}
	d.Nodes, d.Peers, d.Problems = others.nodes(), n.tun.Peers(), append(d.Problems, containers...)
	d.SetVTEP(n.tun.Status(), n.tun.Networks(), n.tun.Drops(), n.tun.Samples(0))
	var outside func([]netip.Addr) (string, string)
	if n.uplinks != nil {
		outside = func(peer []netip.Addr) (problem, fix string) { return n.uplinks.Outside(d.Addresses, peer) }
		if n.member == nil {
			d.Problems = n.uplinks.Findings()
		}
	}
	d.SetRoutes(func(a netip.Addr) bool {
		r, err := route.Among(d.Addresses, a, d.Port)
		return err == nil && !r.Gateway
	}, outside)
	d.Protected = n.member.protection().PathMTU()
	d.Problems = slices.Concat(d.Problems, api.FindingsOf(n.store.Problems()), n.member.protection().Findings())
	d.Events, d.Resolvers, d.Pools = n.recentEvents(ctx), n.member.resolvers(), n.member.pools()
	d.CPU = n.cpu.State()
	return d
}

// addClusterFacts replaces d.Problems with the findings of the cluster's components, and adds the state of network policy.
func (m *member) addClusterFacts(ctx context.Context, d *facts.Daemon, test bool) {
	d.Problems = slices.Concat(m.serves.Findings(ctx), m.routes.findings(), m.pods.Findings(ctx), m.swarm.Findings(), m.reach.Findings())
	policies := m.policies.Coverage(ctx, test)
	d.Problems = append(d.Problems, policies.Findings()...)
	d.Policed = policies.Protected
	if test {
		d.PolicySubnets = m.policies.Subnets()
	}
}

// troubled returns the addresses of the peers whose routes the rules may need.
func troubled(d *facts.Daemon) (out []netip.Addr) {
	byPeer := pathsByPeer(d.Paths)
	for a, n := range d.Nodes {
		if _, has := byPeer[a]; n.Down && !has {
			out = append(out, a)
		}
	}
	for _, p := range d.Paths {
		testLost := len(p.Tests) > 0 && p.Tests[0].Back == 0
		narrowOrUnknown := p.PathMTU == 0 || int(p.PathMTU) < int(p.UnderlayMTU)
		if unanswered(p) || d.Nodes[p.Peer].Down || testLost || narrowOrUnknown {
			out = append(out, cmp.Or(p.Remote, p.Peer))
		}
	}
	return out
}
