//test:norace

package policyfile

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/policy"
)

func text(p policy.Policy) string {
	out := p.Selector.Text(Containers)
	for _, d := range policy.Directions() {
		if p.Isolates[d] {
			out += fmt.Sprint("; ", d)
			for _, r := range p.Rules[d] {
				out += " (" + r.Text(Containers) + ")"
			}
		}
	}
	return map[bool]string{true: "audit "}[p.Audit] + out
}

// file returns a file whose one policy has these keys, from line 4 on.
func file(keys ...string) []byte {
	return []byte("network: Shop_default\npolicies:\n  - name: p\n    " + strings.Join(keys, "\n    ") + "\n")
}

func TestParse(t *testing.T) {
	for want, keys := range map[string][]string{
		"db; ingress (api, tier=admin env=Prod: 5432/tcp)":            {"select: DB", "ingress: [{from: [api, tier=admin env=Prod], ports: 5432}]"},
		"containers; egress; ingress":                                 {"select: containers", "ingress:", "egress: []"},
		"audit web tier=; egress (anywhere: 53/udp, icmp, sctp)":      {"select: tier= web", "mode: audit", "egress: [{to: anywhere, ports: [53/UDP, icmp, sctp]}]"},
		"a.b; ingress (hosts, 0.0.0.0/0, ::/0) (containers: 1-9/tcp)": {"select: a.b", "ingress: [{from: [hosts, anywhere]}, {from: containers, ports: [1-9]}]"},
		"db; egress (10.0.0.0/8 except 10.1.0.0/16 10.2.3.4/32, 192.0.2.7/32, fd00::/64)": {
			"select: db", `egress: [{to: [10.0.0.0/8 except 10.1.0.0/16 10.2.3.4, 192.0.2.7, "fd00::/64"]}]`,
		},
	} {
		f, err := Parse(file(keys...))
		if err != nil {
			t.Errorf("%q: %v", keys, err)
			continue
		}
		loaded, err := Load("shop-default", "p", f.Policies[0].Spec)
		if got := text(f.Policies[0].Policy); got != want || err != nil || !reflect.DeepEqual(loaded, f.Policies[0].Policy) {
			t.Errorf("%q is %q, want %q; it is stored as %q (%v)", keys, got, want, text(loaded), err)
		}
	}
}

func TestRefusalsHaveTheirLines(t *testing.T) {
	rule := func(lines ...string) []byte { return file(append([]string{"select: db", "ingress:"}, lines...)...) }
	for want, data := range map[string][]byte{
		"line 1: network: give the name":                                          {},
		"line 1: policies: there is none":                                         []byte("network: blue"),
		"line 1: apiVersion: this is a Kubernetes object":                         []byte("apiVersion: networking.k8s.io/v1"),
		"line 3: policies[0].ingress: the policy has no effect":                   file("select: db"),
		"line 3: policies[0].select: it is empty":                                 file("ingress: []"),
		`line 4: policies[0].select: "hosts" does not select`:                     file("select: hosts", "ingress: []"),
		`line 4: policies[0].select: "api web" has two names`:                     file("select: api web", "ingress: []"),
		"line 5: policies[0].ingres: ":                                            file("select: db", "ingres: []"),
		"line 5: policies[0].mode: ":                                              file("select: db", "mode: audti", "ingress: []"),
		"line 6: policies[0].ingress[0].from: the rule has no peer":               rule("- "),
		"line 7: policies[0].ingress[0].from: the rule has no peer":               rule("- ports: [80]", "  from: []"),
		"line 7: policies[0].ingress[0].ports: the list is empty":                 rule("- from: api", "  ports:"),
		"line 6: policies[0].ingress[0].to: ":                                     rule("- to: api"),
		`line 9: policies[0].ingress[0].ports[1]: "65536" is not`:                 rule("- from: api", "  ports:", "  - 80", "  - 65536"),
		`ports[0]: "9-1" is not a port`:                                           rule("- {from: api, ports: 9-1}"),
		`ports[0]: "0" is not a port`:                                             rule("- {from: api, ports: 0}"),
		`ports[0]: "8/icmp" is not a port`:                                        rule("- {from: api, ports: 8/icmp}"),
		"from[0]: 10.0.0.1/8 has host bits set":                                   rule("- from: 10.0.0.1/8"),
		`from[0]: "10.0.0" is not a block`:                                        rule("- from: 10.0.0"),
		`from[0]: a file has a key for ports: write {from: ["api"], ports: [80]}`: rule(`- from: "api:80"`),
		"line 2: apiVersion: this is a Kubernetes object":                         []byte("kind: NetworkPolicy\napiVersion: networking.k8s.io/v1\n---\nkind: Pod"),
		"line 3: apiVersion: this is a Kubernetes object":                         []byte("{\n\"kind\": \"List\",\n  \"apiVersion\": \"v1\"}"),
		`line 6: YAML reads "!" as a tag`:                                         rule("- from: ! guest"),
		"line 6: policies[0].ingress[0].from[2]: 10.2.0.0/16 is allowed":          rule("- from: [api, 10.0.0.0/8 except 10.1.0.0/16, 10.2.0.0/16]"),
		"write `fd00::/8 except fd01::/16 fd02::/16`":                             file("select: db", "egress: [{to: [fd00::/8 except fd01::/16,", "  fd02::/16]}]"),
		"select: no container has both tier=a and tier=b":                         file("select: tier=a tier=b", "ingress: []"),
		"from[0]: no container has both tier=a and tier=b":                        rule("- from: tier=a tier=b"),
		"stand for more than 200000 keys":                                         rule("- &r {from: ["+strings.Repeat("a,", 1900)+"a]}", strings.Repeat("- *r\n    ", 1900)),
		"from[0]: 11.0.0.0/16 is not a part of 10.0.0.0/8":                        rule("- from: 10.0.0.0/8 except 11.0.0.0/16"),
		`from[0]: "a=\x1b" is not a label`:                                        rule(`- from: "a=\e"`),
		"line 6: policies[1].name: the file has a policy p already":               append(file("select: db", "ingress: []"), "  - {name: p, select: db, egress: []}"...),
		"line 3: policies[0]: it has more than 32 KiB":                            rule("- from: [" + strings.Repeat("10.100.100.100,", 2000) + "api]"),
	} {
		if f, err := Parse(data); f != nil || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.200q: %v, want %s", data, err, want)
		}
	}
}

// TestDoubt has the forms that a file may have. Doubt names those that a stored policy cannot tell from the refused one.
func TestDoubt(t *testing.T) {
	for peers, doubtful := range map[string]bool{
		"[10.0.0.0/8 except 10.1.0.0/16, 10.1.2.0/24]":              false,
		"[10.0.0.0/8 except 10.1.0.0/16, 192.0.2.0/24, api]":        false,
		"[10.2.0.0/16, 10.0.0.0/8 except 10.1.0.0/16]":              false,
		`["10.0.0.0/8 except 10.1.0.0/16", "10.2.0.0/16"]`:          true,
		"\n      - 10.0.0.0/8 except 10.1.0.0/16\n      - 10.2.0.7": true,
	} {
		f, err := Parse(file("select: db", "ingress:", "- from: "+peers))
		if err != nil {
			t.Errorf("%s: %v", peers, err)
			continue
		}
		if err := Doubt(&f.Policies[0].Policy); (err != nil) != doubtful {
			t.Errorf("%s: %v", peers, err)
		}
	}
	const stored = `{"select":"db","ingress":[{"from":["10.0.0.0/8 except 10.1.0.0/16","10.2.0.0/16"]}]}`
	if p, err := Load("n", "p", stored); err != nil || len(p.Rules[policy.Ingress][0].Peers) != 2 {
		t.Errorf("a stored policy is loaded as %s, %v", text(p), err)
	}
}

func TestDoubtfulLabels(t *testing.T) {
	for label, refused := range map[string]bool{
		"10.0.0.0/8 except 10.1.0.0/16, 10.2.0.0/16":        true,
		"10.0.0.0/8 except 10.1.0.0/16, 10.2.0.0/16:80":     true,
		"10.0.0.0/8 except 10.1.0.0/16:80, 10.2.0.0/16:443": false,
		"10.0.0.0/8 except 10.1.0.0/16 10.2.0.0/16, api":    false,
	} {
		stated, _ := FromLabels(map[string]string{IngressLabel: label}, func(string) bool { return false })
		spec, err := RefuseDoubtful(stated)
		p, _ := Load("", "", spec)
		if closed := text(p) == "containers; ingress"; closed != refused || (err != nil) != refused {
			t.Errorf("%s: %s, %v", label, text(p), err)
		}
	}
}

// TestStoredFormat holds the format of cluster version 5.
func TestStoredFormat(t *testing.T) {
	const spec = `{"select":"db","mode":"audit","ingress":[{"from":["api"],"ports":["5432"]}],"egress":[]}`
	f, err := Parse(file("select: db", "mode: audit", "ingress: [{from: api, ports: 5432}]", "egress: []"))
	if err != nil || f.Policies[0].Spec != spec {
		t.Errorf("%+v, %v", f, err)
	}
	for _, unknown := range []string{"", `{"select":"db","ingress":[{"from":["api"],"unless":1}]}`, `{"select":"db","ingress":[{"from":["~api"]}]}`} {
		if p, err := Load("n", "p", unknown); err == nil || text(p) != "containers; egress; ingress" {
			t.Errorf("%s is loaded as %s, %v", unknown, text(p), err)
		}
	}
}

func TestFromLabels(t *testing.T) {
	const closed = "containers; ingress"
	for _, c := range []struct {
		labels        map[string]string
		want, problem string
	}{
		{map[string]string{"overlayd.mesh.ipv6": "true"}, "", ""},
		{map[string]string{IngressLabel: "api:5432"}, closed + " (api: 5432/tcp)", ""},
		{map[string]string{IngressLabel: " hosts , tier=a:53/udp,fd00::/64,fd00::/64:80, 192.0.2.1:icmp"}, closed + " (hosts) (tier=a: 53/udp) (fd00::/64) (fd00::/64: 80/tcp) (192.0.2.1/32: icmp)", ""},
		{map[string]string{IngressLabel: "none", modeLabel: "audit"}, "audit " + closed, ""},
		{map[string]string{IngressLabel: ""}, closed, ""},
		{map[string]string{IngressLabel: "api:80,443"}, closed, `"443" is not a block`},
		{map[string]string{IngressLabel: "fd00::1:80"}, closed, "is not a block"},
		{map[string]string{IngressLabel: "api,"}, closed, "it is empty"},
		{map[string]string{IngressLabel: "api:http", modeLabel: "audit"}, closed, "is not a port"},
		{map[string]string{IngressLabel: "api", modeLabel: "off"}, closed, "enforce or audit"},
		{map[string]string{modeLabel: "audit"}, closed, "needs the label"},
		{map[string]string{LabelPrefix + "ingres": "api"}, closed, "it is unknown"},
		{map[string]string{IngressLabel: "anywhere", "image": IngressLabel}, closed, "comes from the image"},
		{map[string]string{IngressLabel: "api", modeLabel: "audit", "image": modeLabel}, closed, "comes from the image"},
	} {
		spec, err := FromLabels(c.labels, func(key string) bool { return key == c.labels["image"] })
		got := ""
		if spec != "" {
			p, _ := Load("", "", spec)
			got = text(p)
		}
		if got != c.want || (err == nil) != (c.problem == "") || !strings.Contains(fmt.Sprint(err), c.problem) {
			t.Errorf("%v: %q, %v; want %q, %s", c.labels, got, err, c.want, c.problem)
		}
	}
}

// FuzzParse checks that the cluster can read whatever a file or a label stores.
func FuzzParse(f *testing.F) {
	f.Add(file("select: db a=b", "ingress: [{from: [10.0.0.0/8 except 10.0.0.1, hosts], ports: [1-2/udp]}]", "egress:"))
	f.Add([]byte("api:5432, fd00::/64:80"))
	f.Fuzz(func(t *testing.T, data []byte) {
		spec, _ := FromLabels(map[string]string{IngressLabel: string(data)}, func(string) bool { return false })
		if _, err := Load("", "", spec); err != nil {
			t.Errorf("%s: %v", spec, err)
		}
		parsed, _ := Parse(data)
		for i := 0; parsed != nil && i < len(parsed.Policies); i++ {
			p := parsed.Policies[i]
			if loaded, err := Load(p.Group, p.Name, p.Spec); err != nil || !reflect.DeepEqual(loaded, p.Policy) {
				t.Errorf("%s is loaded as %+v, %v", p.Spec, loaded, err)
			}
		}
	})
}
