//go:build e2e

package kubernetes

import (
	"cmp"
	"encoding/json"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func seeded(t testing.TB) *rand.Rand {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("OVERLAYD_SEED"), "1"), 10, 64)
	linktest.Must(t, err)
	t.Logf("OVERLAYD_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// world describes the pods to the evaluator.
func (g *grid) world() *policy.World {
	w := &policy.World{Groups: g.namespaces}
	for _, m := range g.members {
		w.Subjects = append(w.Subjects, policy.Subject{ID: m.name, Group: m.namespace, Addresses: m.ips, Labels: m.labels, Ports: m.ports})
	}
	return w
}

// random compares the evaluator with real packets. Every tenth round has new labels.
func (g *grid) random(t *testing.T, rounds int) {
	r := seeded(t)
	for round := range rounds {
		check := g.now
		if round%10 == 0 {
			for _, m := range g.members {
				g.labelPod(t, m, policytest.Labels(r))
			}
			for _, name := range []string{"x", "y", "z"} {
				g.labelNamespace(t, name, policytest.Labels(r))
			}
			check = g.eventually
		}
		w := g.world()
		w.Policies = policytest.Policies(r, w.Subjects, 1+r.IntN(8))
		var texts []string
		for i := range w.Policies {
			texts = append(texts, w.Policies[i].Group+" "+asJSON(t, networkPolicy(&w.Policies[i]).Spec))
		}
		if !t.Run(strconv.Itoa(round), func(t *testing.T) {
			g.only(t, texts...)
			defer func() {
				if t.Failed() {
					t.Log(texts, asJSON(t, w))
				}
			}()
			check(t, func(f flow) bool { return !w.Allows(f.Connection) })
		}) {
			return
		}
	}
	for _, m := range g.members {
		g.labelPod(t, m, policy.Labels{"pod": m.name[1:]})
		g.labelNamespace(t, m.namespace, policy.Labels{"ns": m.namespace})
	}
}

func asJSON(t testing.TB, value any) string {
	b, err := json.Marshal(value)
	linktest.Must(t, err)
	return string(b)
}

// networkPolicy is the inverse of the agent's conversion.
func networkPolicy(p *policy.Policy) *networkingv1.NetworkPolicy {
	n := new(networkingv1.NetworkPolicy)
	n.Namespace, n.Name, n.Spec.PodSelector = p.Group, p.Name, *labelSelector(&p.Selector)
	for d, kind := range []networkingv1.PolicyType{policy.Ingress: networkingv1.PolicyTypeIngress, policy.Egress: networkingv1.PolicyTypeEgress} {
		if p.Isolates[d] {
			n.Spec.PolicyTypes = append(n.Spec.PolicyTypes, kind)
		}
	}
	for _, r := range p.Rules[policy.Ingress] {
		n.Spec.Ingress = append(n.Spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: policyPeers(r.Peers), Ports: policyPorts(r.Ports)})
	}
	for _, r := range p.Rules[policy.Egress] {
		n.Spec.Egress = append(n.Spec.Egress, networkingv1.NetworkPolicyEgressRule{To: policyPeers(r.Peers), Ports: policyPorts(r.Ports)})
	}
	return n
}

func labelSelector(s *policy.Selector) *metav1.LabelSelector {
	if s == nil {
		return nil
	}
	out := new(metav1.LabelSelector)
	for _, r := range s.Labels {
		if len(r.Values) == 1 && !r.Not && out.MatchLabels == nil {
			out.MatchLabels = policy.Labels{r.Key: r.Values[0]}
			continue
		}
		operator := map[[2]bool]metav1.LabelSelectorOperator{{false, false}: "Exists", {false, true}: "DoesNotExist", {true, false}: "In", {true, true}: "NotIn"}
		out.MatchExpressions = append(out.MatchExpressions, metav1.LabelSelectorRequirement{Key: r.Key, Operator: operator[[2]bool{len(r.Values) > 0, r.Not}], Values: r.Values})
	}
	return out
}

func policyPeers(all []policy.Peer) (out []networkingv1.NetworkPolicyPeer) {
	for _, p := range all {
		peer := networkingv1.NetworkPolicyPeer{PodSelector: labelSelector(&p.Subjects), NamespaceSelector: labelSelector(p.Groups)}
		if p.Block.IsValid() {
			peer = networkingv1.NetworkPolicyPeer{IPBlock: &networkingv1.IPBlock{CIDR: p.Block.String()}}
			for _, x := range p.Except {
				peer.IPBlock.Except = append(peer.IPBlock.Except, x.String())
			}
		}
		out = append(out, peer)
	}
	return out
}

func policyPorts(all []policy.Port) (out []networkingv1.NetworkPolicyPort) {
	for _, p := range all {
		port := networkingv1.NetworkPolicyPort{Protocol: new(protocolName(p.Protocol))}
		if p.Name != "" {
			port.Port = new(intstr.FromString(p.Name))
		} else if p.First != 0 {
			port.Port = new(intstr.FromInt32(int32(p.First)))
		}
		if p.Last != p.First {
			port.EndPort = new(int32(p.Last))
		}
		out = append(out, port)
	}
	return out
}
