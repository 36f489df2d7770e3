package service

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
)

// InternetHost is a host that knows how its packets leave.
type InternetHost interface {
	// Forwarded reports whether packets to an address leave through a router, and not on a LAN or through a tunnel.
	Forwarded(to netip.Addr) bool
}

var (
	// sharedSpace is used by carrier-grade NAT and by mesh VPNs (RFC 6598), and benchmarkSpace by labs (RFC 2544).
	sharedSpace, benchmarkSpace = netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("198.18.0.0/15")
	// documentation has the prefixes of RFC 5737, RFC 3849 and RFC 9637.
	documentation = []netip.Prefix{
		netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("203.0.113.0/24"),
		netip.MustParsePrefix("2001:db8::/32"), netip.MustParsePrefix("3fff::/20"),
	}
)

// isPublic reports whether an address is on the internet. A documentation address stands for one only beyond NAT, because labs use them
// for their LANs too.
func isPublic(a netip.Addr, beyondNAT bool) bool {
	if slices.ContainsFunc(documentation, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return beyondNAT
	}
	return a.IsGlobalUnicast() && !a.IsPrivate() && !sharedSpace.Contains(a) && !benchmarkSpace.Contains(a)
}

// vantage is what this host knows of its ways to the other nodes. It has the one rule for all warnings of clear text.
type vantage struct {
	self      *statev1.Node
	hubs      []*statev1.Node
	direct    map[string]netip.Addr // where the direct paths that answer lead, by node ID
	joinedBy  netip.Addr            // the address through which this node joined
	forwarded func(netip.Addr) bool // as in InternetHost
}

// overInternet reports whether this host's frames for another node cross the public internet. Without a direct path that answers, it
// goes by the ways that they may take.
func (v *vantage) overInternet(n *statev1.Node) bool {
	nat := v.self.BehindNat || n.BehindNat
	routed := func(a netip.Addr) bool { return isPublic(a, nat) && v.forwarded(a) }
	own := state.Addresses(n)
	if remote, answers := v.direct[n.Id]; answers {
		isItsRouter := n.BehindNat && !slices.Contains(own, remote) // that leads to another site, even from this host's subnet
		return routed(remote) || isItsRouter && isPublic(remote, nat)
	}
	if !nat {
		joinedThere := n.Role == statev1.Role_ROLE_MANAGER && slices.Contains(own, v.joinedBy)
		return routed(state.Identity(n)) || joinedThere && routed(v.joinedBy)
	}
	var ways []netip.Addr
	for _, hub := range v.hubs {
		ways = append(ways, state.Addresses(hub)...)
	}
	if !v.self.BehindNat { // the other node calls, and this host cannot tell how
		return slices.ContainsFunc(ways, func(a netip.Addr) bool { return isPublic(a, nat) })
	}
	if !n.BehindNat {
		ways = append(ways, own...)
	}
	return slices.ContainsFunc(append(ways, v.joinedBy), routed)
}

// farNodes returns the nodes to which this host's frames cross the public internet, sorted by name.
func (s *Service) farNodes() (far []*statev1.Node) {
	id, _ := s.cp.Self()
	t := s.cp.Tables()
	host, able := s.host.(InternetHost)
	self := t.Node(id)
	if !able || self == nil {
		return nil
	}
	nodes := t.Nodes()
	v := &vantage{self: self, direct: s.directPaths(), joinedBy: s.cp.Choice().Toward, forwarded: host.Forwarded}
	v.hubs, _ = state.Hubs(nodes)
	for _, n := range nodes {
		if n.Id != id && v.overInternet(n) {
			far = append(far, n)
		}
	}
	slices.SortFunc(far, func(a, b *statev1.Node) int { return cmp.Compare(a.Name, b.Name) })
	return far
}

// directPaths returns vantage.direct.
func (s *Service) directPaths() map[string]netip.Addr {
	paths, nodes := s.agent.Paths()
	byPeer := make(map[netip.Addr]netip.Addr, len(paths))
	for i := range paths {
		p := &paths[i]
		isDirect := !p.Relay.IsValid() && !p.TLS && !addr.IsPlaceholder(p.Remote)
		if isDirect && p.Learned == vtep.LearnedProbe && agent.Reachable(p) {
			byPeer[p.Peer] = p.Remote
		}
	}
	direct := map[string]netip.Addr{}
	for id, n := range nodes {
		if remote := byPeer[n.Address]; remote.IsValid() {
			direct[id] = remote
		}
	}
	return direct
}

func unencrypted(networks []*statev1.Network) []*statev1.Network {
	return slices.DeleteFunc(slices.Clone(networks), (*statev1.Network).GetEncrypted)
}

// spans reports whether a network with these endpoints has members on this node and on a far one. A gateway interface is a member,
// because the routing mesh sends from it.
func spans(endpoints []*statev1.Endpoint, self string, far []*statev1.Node) bool {
	members := map[string]bool{}
	for _, e := range endpoints {
		if !e.Spare {
			members[e.Node] = true
		}
	}
	return members[self] && slices.ContainsFunc(far, func(n *statev1.Node) bool { return members[n.Id] })
}

// clearTextFindings reports the unencrypted networks whose frames cross the public internet from this host.
func (s *Service) clearTextFindings() []*overlaydv1.Finding {
	t := s.cp.Tables()
	networks := unencrypted(t.Networks())
	if len(networks) == 0 {
		return nil
	}
	self, _ := s.cp.Self()
	far := s.farNodes()
	if len(far) == 0 {
		return nil
	}
	networks = slices.DeleteFunc(networks, func(n *statev1.Network) bool { return !spans(t.Endpoints(n.Id, ""), self, far) })
	if len(networks) == 0 {
		return nil
	}
	return []*overlaydv1.Finding{cause.ClusterClearText.With(cause.Args{
		"networks":   networkList(networks),
		"one":        len(networks) == 1,
		"ingress":    slices.ContainsFunc(networks, (*statev1.Network).GetIngress),
		"encrypting": t.Settings().EncryptNetworks,
	}).Finding()}
}

// clearTextWarnings warns if any of these networks would cross the public internet from this host in clear text.
func (s *Service) clearTextWarnings(networks ...*statev1.Network) []string {
	networks = unencrypted(networks)
	if len(networks) == 0 {
		return nil
	}
	far := s.farNodes()
	if len(far) == 0 {
		return nil
	}
	return []string{clearText(far[0].Name, networks)}
}

// settingsWarnings warns of the networks that would cross the public internet in clear text, including those that do not exist yet.
func (s *Service) settingsWarnings() []string {
	t := s.cp.Tables()
	warnings := s.clearTextWarnings(t.Networks()...)
	if t.Settings().EncryptNetworks {
		return warnings
	}
	far := s.farNodes()
	if len(far) == 0 {
		return warnings
	}
	return append(warnings, fmt.Sprintf("traffic to node %s crosses the public internet, and new networks are not encrypted unless "+
		"their options say so: run `overlayctl cluster update --encrypt-networks` on a manager", far[0].Name))
}

func clearText(node string, networks []*statev1.Network) string {
	return fmt.Sprintf("traffic to node %s crosses the public internet, "+
		"where others can read and forge the packets of the unencrypted %s: "+
		"create %s again with `overlayctl network create --encrypted`, or connect the hosts by a VPN",
		node, networkList(networks), plural(len(networks), "it", "them"))
}

// networkList names networks, as in "networks blue, red".
func networkList(networks []*statev1.Network) string {
	const mostNamed = 10
	var names []string
	for _, n := range networks {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	list := strings.Join(names[:min(len(names), mostNamed)], ", ")
	if more := len(names) - mostNamed; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return plural(len(names), "network ", "networks ") + list
}
