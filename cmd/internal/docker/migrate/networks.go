package migrate

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
)

const (
	overlayDriver = "overlay"
	mtuOption     = "com.docker.network.driver.mtu"
)

// move is a pair of networks. The destination has no ID until it exists.
type move struct{ from, to dockerapi.Network }

func twinName(original string) string {
	const longest = 63 // of a Swarm's network
	if len(original+marks.TwinSuffix) > longest {
		hash := fmt.Sprintf("-%.3x", sha256.Sum256([]byte(original)))
		original = strings.TrimRight(original[:longest-len(hash+marks.TwinSuffix)], "-_.") + hash
	}
	return original + marks.TwinSuffix
}

func (s *snapshot) network(name string) *dockerapi.Network {
	if i := slices.IndexFunc(s.networks, func(n dockerapi.Network) bool { return n.Name == name }); i >= 0 {
		return &s.networks[i]
	}
	return nil
}

// swarmNetworks returns the names of the Swarm's networks.
func (s *snapshot) swarmNetworks() (names []string) {
	for _, n := range s.networks {
		if n.Scope == dockerapi.ScopeSwarm {
			names = append(names, n.Name)
		}
	}
	return names
}

func (s *snapshot) inUse(n *dockerapi.Network) bool {
	return slices.ContainsFunc(s.services, func(x *service) bool { return x.uses(n.ID) }) ||
		slices.ContainsFunc(s.containers, func(c *container) bool { return c.on(n.Name) })
}

// chooseMoves pairs the selected networks with their destinations. Either name of a pair selects it.
func (p *planner) chooseMoves() {
	unknown := slices.Concat(p.Networks, slices.Sorted(maps.Keys(p.Subnets)))
	all := slices.Concat(p.networks, p.removedOriginals())
	slices.SortFunc(all, func(a, b dockerapi.Network) int { return cmp.Compare(a.Name, b.Name) })
	for _, n := range all {
		other := p.destinationName(&n)
		if other == "" {
			continue
		}
		inPair := func(name string) bool { return name == n.Name || name == other }
		there := p.network(other)
		selected := slices.ContainsFunc(p.Networks, inPair)
		if len(p.Networks) == 0 { // by default, a network moves if its destination exists or it is in use
			selected = there != nil || p.inUse(&n)
		}
		if !selected {
			continue
		}
		unknown = slices.DeleteFunc(unknown, inPair)
		m := move{n, counterpart(&n, other, p.Rollback)}
		if there != nil {
			p.checkDestination(&m.to, there)
			m.to = *there
		} else {
			p.assignSubnet(&m)
		}
		p.moves = append(p.moves, m)
	}
	for _, name := range unknown {
		if p.Rollback {
			p.refuse("%s is neither a twin that is to move nor the original of one: see `docker network ls`", name)
		} else {
			p.refuse("%s is not an overlay network that is to move: see `docker network ls --filter driver=overlay`; "+
				"the ingress network stays", name)
		}
	}
}

// destinationName returns the name of the network to which the users of n would move, or "" if they cannot move.
func (p *planner) destinationName(n *dockerapi.Network) string {
	if p.Rollback {
		return marks.OriginalName(n)
	}
	if n.Driver != overlayDriver || n.Ingress {
		return ""
	}
	return twinName(n.Name)
}

// removedID is the prefix of the ID that stands in for that of a removed network.
const removedID = "removed "

// removedOriginals keeps finished moves in a plan, because the stack files may still lack their changes.
func (p *planner) removedOriginals() (out []dockerapi.Network) {
	for _, n := range p.networks {
		if name := marks.OriginalName(&n); !p.Rollback && name != "" && p.network(name) == nil {
			out = append(out, dockerapi.Network{ID: removedID + name, Name: name, Driver: overlayDriver, Internal: n.Internal})
		}
	}
	return out
}

// counterpart returns a network with the settings of n on the other driver. It has no subnet yet.
func counterpart(n *dockerapi.Network, name string, rollback bool) dockerapi.Network {
	out := dockerapi.Network{
		Name: name, Driver: overlayDriver, Scope: dockerapi.ScopeSwarm, Internal: n.Internal, Attachable: n.Attachable,
		Labels: map[string]string{}, Options: portableOptions(n),
	}
	maps.Copy(out.Labels, n.Labels) // the stack's label makes `docker stack deploy` accept it
	delete(out.Labels, marks.TwinOf)
	if !rollback {
		out.Driver, out.Labels[marks.TwinOf] = dockerapi.StackDriver, n.Name
	}
	return out
}

// portableOptions returns the options that mean the same to both drivers.
func portableOptions(n *dockerapi.Network) map[string]string {
	out := map[string]string{}
	for _, key := range []string{dockerapi.EncryptedOption, mtuOption} {
		if value, ok := n.Options[key]; ok {
			out[key] = value
		}
	}
	return out
}

// lostOptions returns the keys of the user's options that a twin cannot have.
func lostOptions(n *dockerapi.Network) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(n.Options)), func(key string) bool {
		return slices.Contains([]string{
			dockerapi.EncryptedOption, mtuOption, dockerapi.StackOption,
			"com.docker.network.driver.overlay.vxlanid_list", "com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6",
		}, key)
	})
}

// checkDestination refuses an existing network that would not protect the services as their present one does.
func (p *planner) checkDestination(want, have *dockerapi.Network) {
	allocated := len(have.Subnets()) > 0 // until then the Swarm reports neither driver nor options
	wrongDriver := allocated && have.Driver != want.Driver
	losesEncryption := allocated && want.Encrypted() && !have.Encrypted()
	losesAttachable := want.Attachable && !have.Attachable
	if wrongDriver || losesEncryption || losesAttachable || have.Internal != want.Internal {
		p.refuse("the network %s exists, but not with the driver %s and the same settings for internal, "+
			"attachable and encrypted: remove it", have.Name, want.Driver)
	}
}

// assignSubnet gives the destination as many addresses as the source has. The Swarm's own choice would have the default size, and
// might contain the hosts.
func (p *planner) assignSubnet(m *move) {
	taken := p.takenAddresses()
	subnet := cmp.Or(p.Subnets[m.from.Name], p.Subnets[m.to.Name])
	if subnet.IsValid() && slices.ContainsFunc(taken, subnet.Overlaps) {
		p.refuse("the subnet %v overlaps a network or contains a node: choose another for %s", subnet, m.to.Name)
	} else if !subnet.IsValid() {
		length, pool := cmp.Or(p.Cluster.SubnetSize, 24), p.Cluster.DefaultAddrPool
		if old := m.from.Subnets(); len(old) > 0 {
			length = slices.MinFunc(old, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() }).Bits() - bits.Len(uint(len(old)-1))
		}
		if len(pool) == 0 {
			pool = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		}
		subnet = lastFree(pool, length, taken)
		if !subnet.IsValid() {
			p.refuse("the Swarm's address pool has no free /%d for %s: give one with --subnet %s=CIDR", length, m.to.Name, m.from.Name)
			return
		}
	}
	m.to.SetSubnets("default", []netip.Prefix{subnet})
}

func (p *planner) takenAddresses() (taken []netip.Prefix) {
	for _, n := range p.networks {
		taken = append(taken, n.Subnets()...)
	}
	for _, m := range p.moves {
		taken = append(taken, m.to.Subnets()...)
	}
	for _, a := range p.nodeAddresses() {
		taken = append(taken, netip.PrefixFrom(a, a.BitLen()))
	}
	return append(taken, p.cluster.takenAddresses()...)
}

// takenAddresses returns the subnets of overlayd's networks, and the addresses of its nodes.
func (c *cluster) takenAddresses() (taken []netip.Prefix) {
	for _, n := range c.networks {
		taken = append(taken, convert.Prefixes(n.Subnets)...)
	}
	for _, n := range c.nodes {
		for _, a := range convert.Addrs(n.Addresses) {
			taken = append(taken, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return taken
}

// lastFree returns the highest free subnet of a length, or the zero value. Clouds and the Swarm start at the low end.
func lastFree(pools []netip.Prefix, length int, taken []netip.Prefix) netip.Prefix {
	for _, pool := range pools {
		for at := lastAddress(pool); pool.Contains(at) && length >= pool.Bits(); {
			subnet := netip.PrefixFrom(at, length).Masked()
			i := slices.IndexFunc(taken, subnet.Overlaps)
			if i < 0 {
				return subnet
			}
			at = netip.PrefixFrom(at, min(length, taken[i].Bits())).Masked().Addr().Prev()
		}
	}
	return netip.Prefix{}
}

func lastAddress(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}
