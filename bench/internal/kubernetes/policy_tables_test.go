//go:build e2e

package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/policy"
)

// The expectations in this file follow from the API reference of NetworkPolicy. They use no code of the product.

// into and outOf return a policy for the pod xa.
func into(rules string) string {
	return "x {podSelector: {matchLabels: {pod: a}}, ingress: [" + rules + "]}"
}

func outOf(rules string) string {
	return "x {podSelector: {matchLabels: {pod: a}}, policyTypes: [Egress], egress: [" + rules + "]}"
}

const (
	podB, podC = "podSelector: {matchLabels: {pod: b}}", "podSelector: {matchLabels: {pod: c}}"
	nsX, nsY   = "namespaceSelector: {matchLabels: {ns: x}}", "namespaceSelector: {matchLabels: {ns: 'y'}}"
	closedX    = "x {podSelector: {}, policyTypes: [Ingress, Egress]}"
)

// closed is the table of closedX.
func closed(f flow) bool { return f.from("x") || f.to("x") }

func (g *grid) truthTables(t *testing.T) {
	yb, zc := g.member("yb"), g.member("zc")
	// A rule is written once for both directions. It isolates xa, and PEERS becomes from or to.
	for _, c := range []struct {
		name, rules string
		allows      func(f flow, peer *member) bool
	}{
		{"no rule", "", func(flow, *member) bool { return false }},
		{"empty rule", "{}", func(flow, *member) bool { return true }},
		{"empty lists", "{PEERS: [], ports: []}", func(flow, *member) bool { return true }},
		{"own namespace", "{PEERS: [{podSelector: {}}]}", func(_ flow, p *member) bool { return p.among("x") }},
		{"pod", "{PEERS: [{" + podB + "}]}", func(_ flow, p *member) bool { return p.among("xb") }},
		{"namespace", "{PEERS: [{" + nsY + "}]}", func(_ flow, p *member) bool { return p.among("y") }},
		{"pod in any namespace", "{PEERS: [{namespaceSelector: {}, " + podB + "}]}", func(_ flow, p *member) bool { return p.among("xb yb zb") }},
		{"namespace and pod", "{PEERS: [{" + nsY + ", " + podB + "}]}", func(_ flow, p *member) bool { return p.among("yb") }},
		{"namespace or pod", "{PEERS: [{" + nsY + "}, {" + podB + "}]}", func(_ flow, p *member) bool { return p.among("y xb") }},
		{
			"In and NotIn", `{PEERS: [{namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [x]}]},
			  podSelector: {matchExpressions: [{key: pod, operator: In, values: [b, c]}, {key: missing, operator: NotIn, values: [b]}]}}]}`,
			func(_ flow, p *member) bool { return p.among("yb yc zb zc") },
		},
		{
			"Exists and DoesNotExist", `{PEERS: [{namespaceSelector: {matchExpressions: [{key: missing, operator: Exists}]}},
			  {podSelector: {matchLabels: {pod: c}, matchExpressions: [{key: pod, operator: Exists}, {key: missing, operator: DoesNotExist}]}}]}`,
			func(_ flow, p *member) bool { return p.among("xc") },
		},
		{
			"ipBlock of one family", fmt.Sprintf("{PEERS: [{ipBlock: {cidr: 0.0.0.0/0, except: [%v/32, %v/32]}}]}", yb.ips[0], zc.ips[0]),
			func(f flow, p *member) bool { return f.Dst.Is4() && !p.among("yb zc") },
		},
		{
			"except narrows only its block", fmt.Sprintf("{PEERS: [{ipBlock: {cidr: 'fd00:244::/56', except: ['%v/128', '%v/128']}}]}, {PEERS: [{ipBlock: {cidr: '%[1]v/128'}}], ports: [{port: 81}]}", yb.ips[1], zc.ips[1]),
			func(f flow, p *member) bool {
				return f.Dst.Is6() && !p.among("zc") && (!p.among("yb") || f.on("81/tcp"))
			},
		},
		{"ports and protocols", "{ports: [{port: 80}, {port: 81, protocol: UDP}, {port: 82, protocol: SCTP}]}", func(f flow, _ *member) bool { return f.on("80/tcp 81/udp 82/sctp") }},
		{
			"endPort and a whole protocol", "{ports: [{port: 81, endPort: 82}, {port: 70, endPort: 81, protocol: SCTP}, {protocol: UDP}]}",
			func(f flow, _ *member) bool { return !f.on("80/tcp 82/sctp") },
		},
		{
			"each rule has its own ports", "{PEERS: [{" + nsY + "}], ports: [{port: 80}]}, {PEERS: [{" + podC + "}], ports: [{port: 81, protocol: SCTP}]}",
			func(f flow, p *member) bool {
				return p.among("y") && f.on("80/tcp") || p.among("xc") && f.on("81/sctp")
			},
		},
	} {
		// Connections that xa accepts and those that it opens are separate cells, so one table checks both.
		t.Run(c.name, func(t *testing.T) {
			rules := strings.Join(strings.Fields(c.rules), " ")
			g.only(t, into(strings.ReplaceAll(rules, "PEERS", "from")), outOf(strings.ReplaceAll(rules, "PEERS", "to")))
			g.now(t, func(f flow) bool { return f.to("xa") && !c.allows(f, f.src) || f.from("xa") && !c.allows(f, f.dst) })
		})
	}
	httpPort := func(f flow) bool { return f.to("xa ya za") && f.on("80/tcp") || f.to("xb yb zb") && f.on("81/tcp") }
	for _, c := range []struct {
		name     string
		policies []string
		denied   func(flow) bool
	}{
		{"default deny of ingress", []string{"x {podSelector: {}}"}, func(f flow) bool { return f.to("x") }},
		{"default deny of egress", []string{"x {podSelector: {}, policyTypes: [Egress]}"}, func(f flow) bool { return f.from("x") }},
		{"default deny of both", []string{closedX}, closed},
		{
			"egress rules imply both types", []string{"x {" + podB + ", egress: [{to: [{" + nsY + "}]}]}"},
			func(f flow) bool { return f.to("xb") || f.from("xb") && !f.to("y") },
		},
		{"rules without their type", []string{"x {podSelector: {}, policyTypes: [Egress], ingress: [{from: [{" + nsY + "}]}], egress: [{}]}"}, nothing},
		{"no pod selected", []string{"x {podSelector: {matchLabels: {pod: d}}}"}, nothing},
		{"named ingress ports", []string{"x {podSelector: {}, ingress: [{ports: [{port: http}]}]}"}, func(f flow) bool { return f.to("x") && !httpPort(f) }},
		{
			"named egress ports", []string{outOf("{ports: [{port: http}, {port: serve-81-sctp, protocol: SCTP}]}, {to: [{" + nsY + "}], ports: [{port: http, protocol: UDP}]}")},
			func(f flow) bool {
				return f.from("xa") && !httpPort(f) && !f.on("81/sctp") && !(f.to("yc") && f.on("82/udp"))
			},
		},
		{
			"policies add up", []string{"x {podSelector: {}}", into("{ports: [{port: 80}]}"), into("{from: [{" + nsY + "}]}")},
			func(f flow) bool { return f.to("xb xc") || f.to("xa") && !f.on("80/tcp") && !f.from("y") },
		},
		{"allow all beside deny all", []string{closedX, "x {podSelector: {}, ingress: [{}], egress: [{}]}"}, nothing},
		{
			"both ends must allow", []string{outOf("{to: [{" + nsY + "}, {" + podB + "}]}"), "y {" + podB + ", ingress: [{from: [{" + nsX + "}], ports: [{port: 80}]}]}", "x {" + podB + "}"},
			func(f flow) bool {
				return f.from("xa") && !f.to("y xb") || f.to("xb") || f.to("yb") && !(f.from("x") && f.on("80/tcp"))
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) { g.only(t, c.policies...); g.now(t, c.denied) })
	}
}

func (g *grid) changes(t *testing.T) {
	key := g.only(t, into("{}"))[0]
	g.put(t, key, "{podSelector: {matchLabels: {pod: a}}, ingress: [{from: [{namespaceSelector: {matchLabels: {new: ns}}}, {podSelector: {matchLabels: {new: pod}}}]}]}")
	g.eventually(t, func(f flow) bool { return f.to("xa") })
	g.labelNamespace(t, "y", policy.Labels{"ns": "y", "new": "ns"})
	g.eventually(t, func(f flow) bool { return f.to("xa") && !f.from("y") })
	xc := g.member("xc")
	g.labelPod(t, xc, policy.Labels{"pod": "a", "new": "pod"})
	g.eventually(t, func(f flow) bool { return f.to("xa xc") && !f.from("y xc") })
	g.labelNamespace(t, "y", policy.Labels{"ns": "y"})
	g.labelPod(t, xc, policy.Labels{"pod": "c"})
	g.eventually(t, func(f flow) bool { return f.to("xa") })
	g.only(t)
	g.now(t, nothing)
}
