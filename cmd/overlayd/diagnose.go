package main

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis"
	"github.com/overlayd/overlayd/cmd/internal/hostcheck"
	"github.com/overlayd/overlayd/cmd/overlayd/doctor"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

var _ api.Doctor = (*node)(nil)

// Diagnose implements api.Doctor.
func (n *node) Diagnose(ctx context.Context, req *overlaydv1.DiagnoseRequest) (_ *overlaydv1.DiagnoseResponse, err error) {
	if req.Cluster && n.member == nil {
		return nil, api.ErrNotMember()
	}
	var (
		others   []*peerv1.Report
		answered []string
		asking   sync.WaitGroup
	)
	if req.Cluster {
		asking.Go(func() { others, answered, err = n.member.cp.Reports(ctx, req.Test) })
	}
	own := n.report(ctx, req.Test)
	if asking.Wait(); err != nil {
		return nil, err
	}
	return &overlaydv1.DiagnoseResponse{Findings: diagnosis.Merge(slices.Insert(others, 0, own)...), Nodes: slices.Insert(answered, 0, own.Node)}, nil
}

// reportForPeer adds the findings that an older release expects. It shows them under this node's name.
func (n *node) reportForPeer(ctx context.Context, test bool) *peerv1.DiagnoseResponse {
	r := n.report(ctx, test)
	findings := diagnosis.Merge(r)
	for _, f := range findings {
		f.Problem = diagnosis.Elsewhere(f, r.Node) + f.Problem
	}
	return &peerv1.DiagnoseResponse{Report: r, Findings: findings}
}

// report returns what this host observes. With test, it exchanges packets with all peers and inspects the containers. Without,
// it contacts only the nodes that have fallen silent.
func (n *node) report(ctx context.Context, test bool) *peerv1.Report {
	h := &doctor.Host{Name: n.member.name(n.name)}
	var (
		work       sync.WaitGroup
		containers []*overlaydv1.Finding
	)
	if test {
		h.Tested = time.Now()
		work.Go(func() { n.tun.TestPaths(ctx) })
	}
	if test && n.host != nil {
		work.Go(func() { n.host.FindDuplicates(ctx) })
	}
	if test && n.member != nil {
		work.Go(func() { containers = n.member.explains.Inspect(ctx) })
	}
	if h.Paths = n.tun.Paths(); n.member != nil {
		work.Go(func() { h.Cluster = append(n.member.serves.Findings(ctx), n.member.routes.findings()...) })
		h.Nodes = n.member.neighbors(ctx, h.Paths, test)
	}
	if work.Wait(); test {
		h.Paths = n.tun.Paths()
	}
	h.Cluster, h.Now = append(h.Cluster, containers...), time.Now()
	h.VTEP, h.Networks, h.Peers, h.Drops, h.Samples = n.tun.Status(), n.tun.Networks(), n.tun.Peers(), n.tun.Drops(), n.tun.Samples(0)
	h.Neighbor = func(a netip.Addr) bool {
		r, err := route.Among(h.VTEP.Addresses, a, h.VTEP.Port)
		return err == nil && !r.Gateway
	}
	if n.host != nil {
		h.Net, h.Local = n.host.Status(), hostcheck.NewLocal()
	}
	r := doctor.Observe(h)
	printable.Encodable(r) // other nodes ask too
	return r
}

// id returns the ID of this node, or "" if it is in no cluster.
func (m *member) id() (self string) {
	if m != nil {
		self, _ = m.cp.Self()
	}
	return self
}

// name returns what the cluster calls this node; stated if it is in none.
func (m *member) name(stated string) string {
	if m == nil {
		return stated
	}
	return cmp.Or(m.cp.Tables().Node(m.id()).GetName(), stated)
}

// maxContacts is how many nodes one report contacts, of the silent ones and of the others each.
const maxContacts = 128

// neighbors returns the other nodes of the cluster, by the address that names them as a peer. It contacts all, or the silent ones.
func (m *member) neighbors(ctx context.Context, paths []vtep.PathStatus, all bool) map[netip.Addr]doctor.Node {
	t, alive := m.cp.Tables(), m.cp.Alive()
	self, byPeer := t.Node(m.id()), map[netip.Addr]vtep.PathStatus{}
	for _, p := range paths {
		byPeer[p.Peer] = p
	}
	var asking sync.WaitGroup
	nodes, contacts := map[netip.Addr]*doctor.Node{}, map[bool]int{}
	for _, x := range t.Nodes() {
		addresses := state.Addresses(x)
		if x.Id == m.id() || len(addresses) == 0 {
			continue
		}
		up, heard := alive[x.Id]
		n := &doctor.Node{Name: x.Name, Alive: up, Down: heard && !up, ControlPort: uint16(x.ControlPort), GossipPort: uint16(x.GossipPort)}
		if nodes[addresses[0]] = n; x.VxlanPort != self.GetVxlanPort() {
			n.OtherPort = uint16(x.VxlanPort)
		}
		p := byPeer[addresses[0]]
		n.Needed = x.Role == statev1.Role_ROLE_MANAGER || self.GetRole() == statev1.Role_ROLE_MANAGER ||
			slices.ContainsFunc(p.Networks, func(name string) bool { return t.NetworkByName(name).GetEncrypted() })
		silent := n.Down || p.Settled && !slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool {
			return c.State == pathmtu.StateReachable.String() || c.State == vtep.StateNotProbed
		}) || doctor.Silence(p.Candidates) != ""
		if contacts[silent]++; (all || silent) && contacts[silent] <= maxContacts {
			at := netip.AddrPortFrom(cmp.Or(p.Remote, addresses[0]), n.ControlPort)
			asking.Go(func() { n.Contact = hostcheck.Reach(ctx, at, func() bool { return m.cp.Answers(ctx, x) }) })
		}
	}
	asking.Wait()
	out := map[netip.Addr]doctor.Node{}
	for a, n := range nodes {
		out[a] = *n
	}
	return out
}
