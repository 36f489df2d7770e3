package policytest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/policy"
)

// The few labels and ports from which everything is drawn, so that selectors often match.
var (
	keys   = []string{"app", "tier"}
	values = []string{"a", "b"}
	names  = []string{"http", "admin"}
)

// Ports returns the ports that tell the random policies apart.
func Ports() []uint16 { return []uint16{80, 81, 82} }

func one[T any](r *rand.Rand, of []T) T { return of[r.IntN(len(of))] }

// Labels returns random labels.
func Labels(r *rand.Rand) policy.Labels {
	labels := policy.Labels{}
	for _, key := range keys {
		if r.IntN(4) > 0 {
			labels[key] = one(r, values)
		}
	}
	return labels
}

// NamedPorts gives names to random ports.
func NamedPorts(r *rand.Rand) (ports []policy.NamedPort) {
	for _, name := range names {
		if r.IntN(4) > 0 {
			ports = append(ports, policy.NamedPort{
				Name:     name,
				Protocol: one(r, []policy.Protocol{policy.TCP, policy.UDP}),
				Number:   one(r, Ports()),
			})
		}
	}
	return ports
}

// Policies returns n random policies for the groups and addresses of the subjects. They use all that a Kubernetes NetworkPolicy can say.
func Policies(r *rand.Rand, subjects []policy.Subject, n int) (all []policy.Policy) {
	for i := range n {
		p := policy.Policy{Group: one(r, subjects).Group, Name: fmt.Sprint("p", i), Selector: selector(r)}
		p.Isolates = one(r, [][2]bool{{true, false}, {true, false}, {false, true}, {true, true}})
		for d, isolates := range p.Isolates {
			for k := r.IntN(3); isolates && k > 0; k-- {
				p.Rules[d] = append(p.Rules[d], rule(r, subjects))
			}
		}
		all = append(all, p)
	}
	return all
}

func selector(r *rand.Rand) (s policy.Selector) {
	for range one(r, []int{0, 1, 1, 2}) {
		s.Labels = append(s.Labels, policy.Requirement{
			Key:    one(r, keys),
			Values: one(r, [][]string{nil, values, values[:1], values[1:]}),
			Not:    r.IntN(4) == 0,
		})
	}
	return s
}

func rule(r *rand.Rand, subjects []policy.Subject) (rule policy.Rule) {
	for range r.IntN(3) {
		peer := policy.Peer{Subjects: selector(r)}
		switch r.IntN(3) {
		case 0:
			peer.Groups = new(selector(r))
		case 1:
			peer = block(r, subjects)
		}
		rule.Peers = append(rule.Peers, peer)
	}
	for range r.IntN(3) {
		port := policy.Port{Protocol: one(r, []policy.Protocol{policy.TCP, policy.TCP, policy.UDP, policy.UDP, policy.SCTP})}
		switch r.IntN(4) {
		case 0:
			port.Name = one(r, names)
		case 1, 2:
			port.First = one(r, Ports())
			port.Last = max(port.First, one(r, Ports()))
		}
		rule.Ports = append(rule.Ports, port)
	}
	return rule
}

func block(r *rand.Rand, subjects []policy.Subject) policy.Peer {
	a := one(r, one(r, subjects).Addresses)
	peer := policy.Peer{Block: netip.PrefixFrom(a, one(r, []int{0, a.BitLen() - 16, a.BitLen() - 2, a.BitLen()})).Masked()}
	for range r.IntN(3) {
		b := one(r, one(r, subjects).Addresses)
		except := netip.PrefixFrom(b, b.BitLen()-r.IntN(2)).Masked()
		if peer.Block.Contains(b) && except.Bits() > peer.Block.Bits() && !slices.Contains(peer.Except, except) {
			peer.Except = append(peer.Except, except)
		}
	}
	return peer
}

// Large returns a cluster of 100 groups whose first local subjects are on this host. Each application has ten subjects, and a policy
// that admits two others and a whole group.
func Large(policies, subjects, local int) *policy.World {
	w := &policy.World{Groups: map[string]policy.Labels{}}
	group := func(app int) string { return fmt.Sprint("group-", app%100) }
	is := func(key, value string) policy.Selector {
		return policy.Selector{Labels: []policy.Requirement{{Key: key, Values: []string{value}}}}
	}
	app := func(i int) policy.Selector { return is("app", fmt.Sprint("app-", i%policies)) }
	for i := range subjects {
		id := fmt.Sprint("s", i)
		w.Groups[group(i%policies)] = policy.Labels{"name": group(i % policies)}
		w.Subjects = append(w.Subjects, policy.Subject{
			ID: id, Name: id, Group: group(i % policies), Local: i < local,
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, byte(i / 250), byte(2 + i%250)})},
			Labels:    policy.Labels{"app": fmt.Sprint("app-", i%policies), "hash": id},
		})
	}
	for i := range policies {
		peers := []policy.Peer{
			{Subjects: app(i + 100)},
			{Subjects: app(i + 1), Groups: new(policy.Selector)},
			{Groups: new(is("name", group(i+7)))},
		}
		ports := []policy.Port{{Protocol: policy.TCP, First: 80, Last: 80}, {Protocol: policy.TCP, First: 443, Last: 443}}
		rules := []policy.Rule{{Peers: peers, Ports: ports}}
		w.Policies = append(w.Policies, policy.Policy{
			Group:    group(i),
			Name:     fmt.Sprint("p", i),
			Selector: app(i),
			Isolates: [2]bool{true, true},
			Rules:    [2][]policy.Rule{rules, rules},
		})
	}
	return w
}
