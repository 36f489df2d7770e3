package netpol

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	netutils "k8s.io/utils/net"

	"github.com/overlayd/overlayd/internal/policy"
)

// Policy converts a NetworkPolicy. The API server has validated it. A peer or port that this release does not understand allows nothing.
func Policy(n *networkingv1.NetworkPolicy, audit bool) policy.Policy {
	p := policy.Policy{Group: n.Namespace, Name: n.Name, Audit: audit}
	var understood bool
	p.Selector, understood = selector(&n.Spec.PodSelector)
	if !understood {
		p.Selector = policy.Selector{}
	}
	if types := n.Spec.PolicyTypes; len(types) == 0 { // the default, which the API server fills in
		p.Isolates = [2]bool{policy.Ingress: true, policy.Egress: len(n.Spec.Egress) > 0}
	} else {
		p.Isolates = [2]bool{
			policy.Ingress: slices.Contains(types, networkingv1.PolicyTypeIngress),
			policy.Egress:  slices.Contains(types, networkingv1.PolicyTypeEgress),
		}
	}
	add := func(d policy.Direction, peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) {
		r := policy.Rule{Peers: convertAll(peers, peer), Ports: convertAll(ports, port)}
		// An empty list means all. So a rule must be dropped if none of its peers or none of its ports could be converted.
		lostPeers := len(peers) > 0 && r.Peers == nil
		lostPorts := len(ports) > 0 && r.Ports == nil
		if understood && p.Isolates[d] && !lostPeers && !lostPorts {
			p.Rules[d] = append(p.Rules[d], r)
		}
	}
	for _, r := range n.Spec.Ingress {
		add(policy.Ingress, r.From, r.Ports)
	}
	for _, r := range n.Spec.Egress {
		add(policy.Egress, r.To, r.Ports)
	}
	return p
}

func convertAll[From, To any](all []From, convert func(*From) (To, bool)) (out []To) {
	for i := range all {
		if to, ok := convert(&all[i]); ok {
			out = append(out, to)
		}
	}
	return out
}

func selector(s *metav1.LabelSelector) (out policy.Selector, ok bool) {
	if s == nil {
		return out, true
	}
	for _, key := range slices.Sorted(maps.Keys(s.MatchLabels)) {
		out.Labels = append(out.Labels, policy.Requirement{Key: key, Values: []string{s.MatchLabels[key]}})
	}
	for _, e := range s.MatchExpressions {
		r := policy.Requirement{
			Key: e.Key,
			Not: e.Operator == metav1.LabelSelectorOpNotIn || e.Operator == metav1.LabelSelectorOpDoesNotExist,
		}
		switch e.Operator {
		case metav1.LabelSelectorOpIn, metav1.LabelSelectorOpNotIn:
			r.Values = e.Values
			if len(r.Values) == 0 {
				return out, false
			}
		case metav1.LabelSelectorOpExists, metav1.LabelSelectorOpDoesNotExist:
		default:
			return out, false
		}
		out.Labels = append(out.Labels, r)
	}
	return out, true
}

func peer(p *networkingv1.NetworkPolicyPeer) (out policy.Peer, ok bool) {
	if p.IPBlock != nil {
		out.Block, ok = block(&p.IPBlock.CIDR)
		out.Except = convertAll(p.IPBlock.Except, block)
		return out, ok && len(out.Except) == len(p.IPBlock.Except)
	}
	out.Subjects, ok = selector(p.PodSelector)
	if p.NamespaceSelector == nil {
		return out, ok && p.PodSelector != nil
	}
	groups, understood := selector(p.NamespaceSelector)
	out.Groups = &groups
	return out, ok && understood
}

// block accepts what the API server does: leading zeros, host bits, and IPv4 in the form of IPv6.
func block(text *string) (netip.Prefix, bool) {
	_, n, err := netutils.ParseCIDRSloppy(*text)
	if err != nil {
		return netip.Prefix{}, false
	}
	p, err := netip.ParsePrefix(n.String())
	return p, err == nil
}

// protocol returns 0 for an unknown one.
func protocol(name corev1.Protocol) policy.Protocol {
	switch name {
	case "", corev1.ProtocolTCP:
		return policy.TCP
	case corev1.ProtocolUDP:
		return policy.UDP
	case corev1.ProtocolSCTP:
		return policy.SCTP
	default:
		return 0
	}
}

func port(p *networkingv1.NetworkPolicyPort) (policy.Port, bool) {
	out := policy.Port{Protocol: protocol(*cmp.Or(p.Protocol, new(corev1.Protocol)))}
	switch {
	case p.Port == nil:
	case p.Port.Type == intstr.String:
		out.Name = p.Port.StrVal
	default:
		out.First, out.Last = uint16(p.Port.IntVal), uint16(*cmp.Or(p.EndPort, &p.Port.IntVal))
	}
	return out, out.Protocol != 0 && (p.Port == nil || out.Name != "" || out.First != 0)
}
