package fix

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// The zone and the policies that the fixes create. The name of a policy has at most 18 characters.
const (
	zone                         = "overlayd"
	egressPolicy, routedPolicy   = "overlayd-egress", "overlayd-routed"
	egressGuard, routedGuard     = "overlayd-docker", "overlayd-docker-rt"
	dockerZone, anyZone, unknown = "docker", "ANY", "?"
)

var zoneChain = lazyregexp.MustCompile(`^filter_(?:IN|FWDI?)_(.+)$`)

// zoneOf follows a packet to the chain of its zone.
func zoneOf(base *firewall.Chain, device string, src netip.Addr) (name string, bound bool) {
	entry := func(device string, src netip.Addr) (firewall.Rule, string) {
		src = cmp.Or(src, netip.IPv4Unspecified())
		for _, j := range base.Jumps(firewall.Packet{In: device, Out: unknown, Src: src, Dst: src}) {
			if m := zoneChain.FindStringSubmatch(j.To); m != nil && !strings.HasPrefix(m[1], "policy_") {
				return j.Rule, m[1]
			}
		}
		return firewall.Rule{}, ""
	}
	rule, name := entry(device, src)
	fallback, _ := entry(unknown, netip.Addr{})
	return name, name != "" && rule != fallback
}

func (b Blocker) firewalld(rules []Rule) Fix {
	// firewalld accepts replies and published ports by itself.
	rules = slices.DeleteFunc(Each(rules), func(r Rule) bool { return r.State != "" })
	switch {
	case len(rules) == 0 || b.Hook != firewall.Input && b.Hook != firewall.Forward || strings.Contains(b.Chain, "_policy_"):
		return Fix{Notes: []string{
			"change the rule of firewalld that drops it: see `firewall-cmd --list-all-zones` and `firewall-cmd --list-all-policies`",
		}}
	case b.Hook == firewall.Input:
		return b.firewalldPorts(rules)
	case len(rules[0].Src)+len(rules[0].Dst) > 0:
		return b.firewalldRouted(rules)
	case rules[0].In == rules[0].Out:
		name, _ := b.Zone(rules[0].In, netip.Addr{})
		f := both(name, "--add-interface="+rules[0].In).And(both(name, "--add-forward"))
		f.Notes = []string{"the host then forwards between all interfaces of that zone"}
		return f
	}
	return b.firewalldEgress(rules)
}

// both changes a zone at once and permanently. A reload would discard the operator's other runtime settings.
func both(zone string, options ...string) Fix {
	if zone != "" {
		options = append([]string{"--zone=" + zone}, options...)
	}
	return Fix{Commands: []string{command(append([]string{"firewall-cmd"}, options...)...), permanent(options...)}}
}

func permanent(options ...string) string {
	return command(append([]string{"firewall-cmd", "--permanent"}, options...)...)
}

// rich returns the option that adds a rich rule. The rule has an address.
func (r Rule) rich(priority int, action string) string {
	text := "rule"
	if priority != 0 {
		text += fmt.Sprint(" priority=", priority)
	}
	if slices.Concat(r.Src, r.Dst)[0].Addr().Is4() {
		text += " family=ipv4"
	} else {
		text += " family=ipv6"
	}
	if len(r.Src) > 0 {
		text += " source address=" + list(r.Src)
	}
	if len(r.Dst) > 0 {
		text += " destination address=" + list(r.Dst)
	}
	if r.Port != 0 {
		text += " port port=" + r.port() + " protocol=" + r.Protocol
	}
	return "--add-rich-rule=" + text + " " + action
}

// firewalldPorts opens each port in the zone of its peer. The rules have sources.
func (b Blocker) firewalldPorts(rules []Rule) (f Fix) {
	priority := 0
	if strings.HasSuffix(b.Chain, "_deny") || strings.HasSuffix(b.Chain, "_pre") {
		priority = -32768 // a zone's rules that drop come before those that accept
	}
	var zones []string
	options := map[string][]string{}
	for _, r := range rules {
		name, _ := b.Zone(r.Via, r.Src[0].Addr())
		zones, options[name] = unique(zones, []string{name}), append(options[name], r.rich(priority, "accept"))
	}
	for _, name := range zones {
		f = f.And(both(name, options[name]...))
	}
	return f
}

// policy returns the commands that create a policy, unless it exists, and set its options. Each call of firewall-cmd changes one
// kind of option.
func (b Blocker) policy(name, from string, to []string, settings ...[]string) (out []string) {
	if !b.has("filter_FWD_policy_" + name) {
		out = append(out, permanent("--new-policy="+name))
	}
	var zones []string
	for _, z := range to {
		zones = append(zones, "--add-egress-zone="+z)
	}
	for _, options := range append([][]string{{"--add-ingress-zone=" + from}, zones}, settings...) {
		out = append(out, permanent(append([]string{"--policy=" + name}, options...)...))
	}
	return out
}

// exceptions returns the rich rules that keep the excepted subnets closed to a source, which may be nil. The zone docker does not
// suffice: a reload takes Docker's bridges out of it for a while. Rules that reject come before those that accept.
func exceptions(rules []Rule, src []netip.Prefix) (out []string) {
	for _, r := range rules {
		for _, subnet := range r.Except {
			if len(src) == 0 || src[0].Addr().Is4() == subnet.Addr().Is4() {
				out = unique(out, []string{Rule{Src: src, Dst: []netip.Prefix{subnet}}.rich(0, "reject")})
			}
		}
	}
	return out
}

// firewalldEgress gives the gateway interfaces a zone, which closes the host to them, and a policy towards the zones of the uplinks.
// A policy cannot name an uplink that is in no zone. Binding it would let all other interfaces forward to it.
func (b Blocker) firewalldEgress(rules []Rule) Fix {
	var to []string
	for _, r := range rules {
		name, bound := b.Zone(r.Out, netip.Addr{})
		to = unique(to, []string{name})
		if !bound {
			to = []string{anyZone}
			break
		}
	}
	var out []string
	if !b.has("filter_FWD_" + zone) {
		out = append(out, permanent("--new-zone="+zone))
	}
	out = append(out, permanent("--zone="+zone, "--add-interface="+plus(rules[0].In)))
	settings := [][]string{{"--set-target=ACCEPT"}}
	if except := exceptions(rules, nil); to[0] == anyZone && len(except) > 0 {
		settings = append(settings, except)
	}
	out = append(out, b.policy(egressPolicy, zone, to, settings...)...)
	if to[0] == anyZone && b.has("filter_FWD_"+dockerZone) {
		guard := b.policy(egressGuard, zone, []string{dockerZone}, []string{"--set-priority=-2"}, []string{"--set-target=REJECT"})
		out = append(out, guard...)
	}
	note := "containers then reach only those ports of this host that you open in the zone " + zone
	return Fix{append(out, "firewall-cmd --reload"), []string{note}}
}

// firewalldRouted accepts by address and leaves the zones alone, because pods need the ports that the host has open.
func (b Blocker) firewalldRouted(rules []Rule) Fix {
	var accept, reject []string
	for _, r := range rules {
		accept = unique(accept, []string{r.rich(0, "accept")})
		if len(r.Dst) == 0 {
			accept = unique(accept, exceptions(rules, r.Src))
			reject = unique(reject, []string{r.rich(0, "reject")})
		}
	}
	out := b.policy(routedPolicy, anyZone, []string{anyZone}, accept)
	if len(reject) > 0 && b.has("filter_FWD_"+dockerZone) {
		out = append(out, b.policy(routedGuard, anyZone, []string{dockerZone}, []string{"--set-priority=-2"}, reject)...)
	}
	return Fix{Commands: append(out, "firewall-cmd --reload")}
}
