package main

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/cmd/overlayd/doctor"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/route"
)

var _ api.Doctor = (*node)(nil)

// Diagnose implements api.Doctor.
func (n *node) Diagnose(ctx context.Context, req *overlaydv1.DiagnoseRequest) (*overlaydv1.DiagnoseResponse, error) {
	if !req.Cluster {
		return &overlaydv1.DiagnoseResponse{Findings: n.examine(ctx, req.Test), Nodes: []string{n.member.name(n.name)}}, nil
	}
	if n.member == nil {
		return nil, api.ErrNotMember()
	}
	own := make(chan []*overlaydv1.Finding, 1)
	go func() { own <- n.examine(ctx, req.Test) }()
	others, nodes, err := n.member.cp.Diagnose(ctx, req.Test)
	findings := <-own
	if err != nil {
		return nil, err
	}
	findings = append(findings, others...)
	api.SortFindings(findings)
	return &overlaydv1.DiagnoseResponse{Findings: findings, Nodes: append([]string{n.member.name(n.name)}, nodes...)}, nil
}

// examine returns what is not as it should be on this host, after an exchange of test packets if test is set.
func (n *node) examine(ctx context.Context, test bool) []*overlaydv1.Finding {
	if test {
		n.tun.TestPaths(ctx)
	}
	h := &doctor.Host{
		VTEP: n.tun.Status(), Networks: n.tun.Networks(), Peers: n.tun.Peers(), Paths: n.tun.Paths(), Drops: n.tun.Drops(), Samples: n.tun.Samples(0),
		Now: time.Now(),
	}
	h.Neighbor = func(a netip.Addr) bool {
		r, err := route.Among(h.VTEP.Addresses, a, h.VTEP.Port)
		return err == nil && !r.Gateway
	}
	if n.host != nil {
		h.Net = n.host.Status()
	}
	if n.member != nil {
		h.Nodes, h.Cluster = n.member.neighbors(), append(n.member.serves.Findings(ctx), n.member.routes.findings()...)
	}
	findings := doctor.Examine(h)
	for _, f := range findings {
		f.Node = n.member.name(n.name)
		printable.Encodable(f) // other nodes ask too
	}
	return findings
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

// neighbors are the other nodes of the cluster, by the address that names them as a peer.
func (m *member) neighbors() map[netip.Addr]doctor.Node {
	out := map[netip.Addr]doctor.Node{}
	self, alive := m.id(), m.cp.Alive()
	port := m.cp.Tables().Node(self).GetVxlanPort()
	for _, x := range m.cp.Tables().Nodes() {
		if all := state.Addresses(x); x.Id != self && len(all) > 0 {
			up, heard := alive[x.Id]
			n := doctor.Node{Name: x.Name, Alive: up, Down: heard && !up}
			if x.VxlanPort != port {
				n.OtherPort = uint16(x.VxlanPort)
			}
			out[all[0]] = n
		}
	}
	return out
}
