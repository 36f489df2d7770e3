package netpol

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/overlayd/overlayd/internal/policy"
)

func parse[T any](t *testing.T, text string) *T {
	t.Helper()
	out := new(T)
	if err := yaml.UnmarshalStrict([]byte(text), out); err != nil {
		t.Fatal(err)
	}
	return out
}

// describe returns the selector, and the rules of each direction that is isolated.
func describe(p policy.Policy) string {
	text := p.Selector.Text("all")
	for d, rules := range p.Rules {
		if p.Isolates[d] || rules != nil {
			var texts []string
			for _, r := range rules {
				texts = append(texts, r.Text("all"))
			}
			text += fmt.Sprintf(" %v(%s)", policy.Direction(d), strings.Join(texts, "; "))
		}
	}
	return text
}

func TestPolicy(t *testing.T) {
	const pod, namespace = "podSelector: {matchLabels: {app: a}}", "namespaceSelector: {matchLabels: {team: b}}"
	const unknown = "{matchExpressions: [{key: k, operator: Gt, values: ['1']}]}"
	for _, c := range [][3]string{
		{"no rule", "", "all ingress()"},
		{"empty list of rules", "ingress: [], egress: []", "all ingress()"},
		{"empty rule", "ingress: [{}]", "all ingress(anywhere)"},
		{"empty lists in a rule", "ingress: [{from: [], ports: []}]", "all ingress(anywhere)"},
		{"egress rules imply both types", "egress: [{}]", "all ingress() egress(anywhere)"},
		{"rules without their type", "policyTypes: [Egress], ingress: [{}]", "all egress()"},
		{"AND", "ingress: [{from: [{" + pod + ", " + namespace + "}]}]", "all ingress(app=a in namespaces team=b)"},
		{"OR", "ingress: [{from: [{" + pod + "}, {" + namespace + "}]}]", "all ingress(app=a, all in namespaces team=b)"},
		{"empty selectors", "ingress: [{from: [{podSelector: {}}, {namespaceSelector: {}}]}]", "all ingress(all, all in namespaces of any name)"},
		{
			"operators", `podSelector: {matchLabels: {b: '', a: x}, matchExpressions: [{key: c, operator: In, values: [p, q]}, {key: d, operator: NotIn, values: [p]},
  {key: e, operator: Exists}, {key: f, operator: DoesNotExist}]}`, "a=x b= c in (p,q) d!=p e !f ingress()",
		},
		{
			"except", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}, {ipBlock: {cidr: '2001:db8::/32'}}]}]",
			"all ingress(10.0.0.0/8 except 10.1.0.0/16, 2001:db8::/32)",
		},
		{"old forms of blocks", "ingress: [{from: [{ipBlock: {cidr: 010.1.2.3/8}}, {ipBlock: {cidr: '::ffff:192.0.2.0/120'}}]}]", "all ingress(10.0.0.0/8, 192.0.2.0/24)"},
		{
			"ports", "ingress: [{ports: [{}, {port: 80}, {port: 53, endPort: 65535, protocol: UDP}, {protocol: SCTP}, {port: http, protocol: UDP}]}]",
			"all ingress(anywhere: tcp, 80/tcp, 53-65535/udp, sctp, http/udp)",
		},
		// What a later Kubernetes may add must not widen a rule.
		{"only an unknown peer", "ingress: [{from: [{}]}]", "all ingress()"},
		{"an unknown peer among others", "ingress: [{from: [{}, {" + pod + "}]}]", "all ingress(app=a)"},
		{"only an unknown protocol", "ingress: [{ports: [{protocol: DCCP}]}]", "all ingress()"},
		{"unknown operator in a peer", "ingress: [{from: [{podSelector: " + unknown + "}, {namespaceSelector: " + unknown + "}]}]", "all ingress()"},
		{"In without values", "ingress: [{from: [{podSelector: {matchExpressions: [{key: k, operator: In}]}}]}]", "all ingress()"},
		{"unknown operator in the selector", "podSelector: " + unknown + ", ingress: [{}]", "all ingress()"},
		{"bad except", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [x]}}]}]", "all ingress()"},
	} {
		n := parse[networkingv1.NetworkPolicy](t, "{metadata: {namespace: shop, name: db}, spec: {"+c[1]+"}}")
		if p := Policy(n, false); describe(p) != c[2] || p.Group != "shop" || p.Name != "db" || p.Audit || !Policy(n, true).Audit {
			t.Errorf("%s: got %s, want %s", c[0], describe(p), c[2])
		}
	}
}

func FuzzBlock(f *testing.F) {
	for _, text := range []string{"10.0.0.0/8", "010.1.2.3/8", "::ffff:192.0.2.0/120", "::ffff:0:0/95", "::/0", "10.0.0.1"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, ok := block(&text)
		if ok && (p != p.Masked() || p.Addr().Is4In6()) {
			t.Errorf("%q gives %v", text, p)
		}
		if strict, err := netip.ParsePrefix(text); err == nil && !strict.Addr().Is4In6() && p != strict.Masked() {
			t.Errorf("%q gives %v, not %v", text, p, strict)
		}
	})
}
