package netpolicy

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// crowd has two clients at 10.0.0.1 and 2, and two servers at 3 and 4. Each pair shares a name and a label.
func crowd(policies ...policy.Policy) *policy.World {
	w := &policy.World{Policies: policies}
	for i, name := range []string{"client", "guest", "web", "db"} {
		kind := []string{"c", "s"}[i/2]
		w.Subjects = append(w.Subjects, policy.Subject{
			ID: name, Name: name, Group: "shop", Names: []string{kind, name}, Labels: policy.Labels{"app": kind, "role": name, "pod-template-hash": "1"},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})}, Local: true,
		})
	}
	return w
}

func between(w *policy.World, from, to int, port uint16) policy.Connection {
	return policy.Connection{Src: w.Subjects[from].Addresses[0], Dst: w.Subjects[to].Addresses[0], Protocol: policy.TCP, Port: port}
}

func closing(name string, s policy.Selector) policy.Policy {
	return policy.Policy{Group: "shop", Name: name, Selector: s, Isolates: [2]bool{policy.Ingress: true}}
}

// TestFixOpensOnlyWhatWasAsked carries out the fix for client to web:80, and compares all verdicts.
func TestFixOpensOnlyWhatWasAsked(t *testing.T) {
	everybody, servers := closing("all", policy.Selector{}), closing("servers", policy.Selector{Name: "s"})
	audit := everybody
	audit.Audit = true
	for want, policies := range map[string][]policy.Policy{
		"add to the ingress of policy web": {everybody, servers, closing("web", policy.Selector{Name: "web"})},
		"add a policy for web":             {everybody, servers},
		"mode: audit":                      {audit},
	} {
		before := crowd(policies...)
		asked := between(before, 0, 2, 80)
		fix := Bridged.Step(before, &before.Subjects[2], policy.Ingress, asked).GetRemedy()
		if !strings.Contains(fix, want) {
			t.Errorf("%s, want %s", fix, want)
			continue
		}
		text := regexp.MustCompile(`\{.*\}`).FindString(fix)
		if !strings.Contains(text, "network:") {
			text = "{network: shop, policies: [{name: more, select: web, ingress: [" + text + "]}]}"
		}
		file, err := policyfile.Parse([]byte(text))
		if err != nil {
			t.Fatalf("%s: %v", fix, err)
		}
		after := crowd(append(policies, file.Policies[0].Policy)...)
		for from := range 4 {
			for to := range 4 {
				for _, port := range []uint16{80, 81} {
					p := between(before, from, to, port)
					was, is := before.Decide(&before.Subjects[to], policy.Ingress, p), after.Decide(&after.Subjects[to], policy.Ingress, p)
					changed := was.Denied != is.Denied || was.Audited != is.Audited
					if changed != (p == asked) {
						t.Errorf("after %s, the verdict on %v changes: %t", fix, p, changed)
					}
				}
			}
		}
	}
}

func TestPodFix(t *testing.T) {
	byLabel := func(name, key, value string) policy.Policy {
		return closing(name, policy.Selector{Labels: []policy.Requirement{{Key: key, Values: []string{value}}}})
	}
	deny := closing("default-deny", policy.Selector{})
	for name, c := range map[string]struct {
		policies []policy.Policy
		edit     func(*policy.World)
		want     string
	}{
		"the narrow policy": {
			[]policy.Policy{deny, byLabel("web", "role", "web")}, nil,
			`add to the ingress of NetworkPolicy shop/web: {from: [{podSelector: {matchLabels: {"app": "c", "role": "client"}}}], ports: [{protocol: TCP, port: 80}]}`,
		},
		"only wide policies": {[]policy.Policy{deny, byLabel("servers", "app", "s")}, nil, `"podSelector":{"matchLabels":{"app":"s","role":"web"}},"policyTypes":["Ingress"]`},
		"alone in its namespace": {
			[]policy.Policy{deny}, func(w *policy.World) {
				for _, i := range []int{0, 1, 3} {
					w.Subjects[i].Group = "other"
				}
			}, `"namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"other"}}`,
		},
		"a client without labels": {[]policy.Policy{deny}, func(w *policy.World) { w.Subjects[0].Labels = nil }, "kubectl -n shop label pod client pod=client"},
		"a replica":               {[]policy.Policy{deny}, func(w *policy.World) { w.Subjects[1].Labels = w.Subjects[0].Labels }, "like client, the rule applies to guest"},
	} {
		w := crowd(c.policies...)
		if c.edit != nil {
			c.edit(w)
		}
		fix := Kubernetes.Step(w, &w.Subjects[2], policy.Ingress, between(w, 0, 2, 80)).GetRemedy()
		if !strings.Contains(fix, c.want) || strings.Contains(fix, "default-deny") || strings.Contains(fix, "{}") {
			t.Errorf("%s: %s, want %s", name, fix, c.want)
		}
	}
}

func TestPodFixForOtherPackets(t *testing.T) {
	w := crowd(closing("web", policy.Selector{Labels: []policy.Requirement{{Key: "role", Values: []string{"web"}}}}))
	outside, ping := between(w, 0, 2, 9), between(w, 0, 2, 0)
	outside.Src, outside.Protocol, ping.Protocol = netip.MustParseAddr("192.0.2.7"), policy.SCTP, policy.ICMP
	for packet, want := range map[policy.Connection]string{
		outside: `{from: [{ipBlock: {cidr: "192.0.2.7/32"}}], ports: [{protocol: SCTP, port: 9}]}`,
		ping:    `"role": "client"}}}]}; that opens all ports too`,
	} {
		if fix := Kubernetes.Step(w, &w.Subjects[2], policy.Ingress, packet).GetRemedy(); !strings.Contains(fix, want) {
			t.Errorf("%s, want %s", fix, want)
		}
	}
}
