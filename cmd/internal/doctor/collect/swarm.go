package collect

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/pathprobe"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// poolBits is the prefix that the floating IPs of one cloud network are taken to share.
const poolBits = 16

// readSwarm fills s.Swarm and s.Claims, if the host is a Swarm node.
func readSwarm(ctx context.Context, socket string, s *facts.Snapshot) error {
	if socket == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, engines.ListTime)
	defer cancel()
	docker := dockerapi.New(socket)
	info, err := docker.Swarm(ctx)
	var peers []netip.Addr
	if err == nil && info.Member() {
		peers, err = docker.OverlayPeers(ctx)
	}
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	self, _ := netip.ParseAddr(info.NodeAddr)
	if !slices.Contains(peers, self) { // it has no overlay network, or a --data-path-addr
		return err
	}
	var probing sync.WaitGroup
	if self.Is4() && s.Host.Owner(self) == nil {
		probing.Go(func() { s.Swarm = behindFloatingIP(ctx, s, info, self, peers) })
	}
	// Only the ingress network has all nodes.
	if slices.ContainsFunc(s.Inner, func(n *facts.Namespace) bool { return n.Name == "ingress_sbox" }) {
		others := slices.DeleteFunc(slices.Clone(peers), func(a netip.Addr) bool { return a == self })
		s.Claims = probeClaims(otherNodes(ctx, docker, info), others)
	}
	probing.Wait()
	return nil
}

// otherNodes returns the ready nodes on a manager, and the managers on a worker.
func otherNodes(ctx context.Context, docker dockerapi.Client, info dockerapi.Swarm) (out []facts.SwarmNode) {
	if !info.ControlAvailable {
		for _, m := range info.RemoteManagers {
			if at, err := netip.ParseAddrPort(m.Addr); err == nil && m.NodeID != info.NodeID {
				out = append(out, facts.SwarmNode{Address: at.Addr()})
			}
		}
		return out
	}
	nodes, _ := docker.Nodes(ctx) // without a leader there is nothing to compare
	for _, n := range nodes {
		a, _ := netip.ParseAddr(n.Status.Addr)
		if n.ID != info.NodeID && n.Status.State == "ready" && a.IsGlobalUnicast() {
			out = append(out, facts.SwarmNode{Name: n.Description.Hostname, Address: a})
		}
	}
	return out
}

// probeClaims tries the addresses that only one of both lists has.
func probeClaims(nodes []facts.SwarmNode, peers []netip.Addr) *facts.SwarmClaims {
	differing := slices.Clone(peers)
	for _, n := range nodes {
		if slices.Contains(peers, n.Address) {
			differing = slices.DeleteFunc(differing, func(a netip.Addr) bool { return a == n.Address })
		} else {
			differing = append(differing, n.Address)
		}
	}
	differing = pathprobe.Sample(differing, pathprobe.MaxHosts)
	answers := pathprobe.InParallel(differing, func(a netip.Addr) bool {
		return pathprobe.AnswersSYN(netip.AddrPortFrom(a, pathprobe.SwarmGossipPort))
	})
	out := &facts.SwarmClaims{Nodes: nodes, Peers: peers}
	for i, a := range differing {
		if !answers[i] {
			out.Silent = append(out.Silent, a)
		}
	}
	return out
}

// behindFloatingIP probes the peers of a Swarm node that is behind a floating IP. A Swarm knows only the floating addresses. So a peer
// on the same subnet shows as one from this node's pool that is one router away, or does not answer at all.
func behindFloatingIP(ctx context.Context, s *facts.Snapshot, info dockerapi.Swarm, floating netip.Addr, peers []netip.Addr) *facts.Swarm {
	out := &facts.Swarm{Floating: floating, Port: uint16(cmp.Or(info.Cluster.DataPathPort, int(header.VXLANPort)))}
	for _, n := range s.Inner { // only managers report the port
		for _, l := range n.Tunnels() {
			if l.VXLAN.Swarm {
				out.Port = l.VXLAN.Port
			}
		}
	}
	var probing sync.WaitGroup
	near, silent := make([]netip.Addr, len(peers)), make([]netip.Addr, len(peers))
	for i, peer := range peers {
		r, err := route.Lookup(route.Flow{Dst: peer})
		samePool := netip.PrefixFrom(floating, poolBits).Contains(peer)
		if err != nil || peer == floating || !r.Gateway || !samePool {
			continue
		}
		p := firewall.Packet{Out: r.Device, Src: r.Src, Dst: peer, Protocol: unix.IPPROTO_UDP, DstPort: out.Port, FromLocal: true}
		translated := s.Host.Firewall != nil && s.Host.Firewall.Through(p, firewall.Output).Packet.DNAT
		if translated {
			continue
		}
		out.Private = r.Src
		probing.Go(func() {
			if at := netip.AddrPortFrom(peer, pathprobe.SwarmGossipPort); dial(context.WithoutCancel(ctx), at, 2) != facts.Silent {
				near[i] = peer
			} else if dial(context.WithoutCancel(ctx), at, 0) == facts.Silent {
				silent[i] = peer
			}
		})
	}
	probing.Wait()
	invalid := func(a netip.Addr) bool { return !a.IsValid() }
	out.Near, out.Silent = slices.DeleteFunc(near, invalid), slices.DeleteFunc(silent, invalid)
	return out
}
