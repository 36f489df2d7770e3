package rules

import (
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(host, arpIgnored)

// arpIgnored reports a host that is the gateway of containers, but does not answer their ARP requests.
func arpIgnored(s *facts.Snapshot, r *report) {
	const strictestThatWorks = 2
	var devices, keys []string
	var commands fix.Fix
	for i := range s.Host.Links {
		l := &s.Host.Links[i]
		if l.NoARPBy == "" || !isGatewayVeth(&s.Host, l) {
			continue
		}
		devices = append(devices, l.Name)
		key := "net/ipv4/conf/" + l.NoARPBy + "/arp_ignore"
		keys = append(keys, key)
		commands = commands.And(fix.Sysctl(s.Files, key, strictestThatWorks))
	}
	if len(devices) > 0 {
		r.add(cause.ARPIgnored.With(args{"devices": printable.List(devices), "key": keys[0], "sysctl": commands}))
	}
}

// isGatewayVeth reports whether a veth is a gateway interface, or leads to one container as those of the plugin ptp do.
func isGatewayVeth(host *facts.Namespace, l *facts.Link) bool {
	if strings.HasPrefix(l.Name, ruleset.DevicePrefix) {
		return true
	}
	toContainer := func(x facts.Route) bool { return x.Link == l.Index && x.Dst.IsSingleIP() && !x.Gateway.IsValid() }
	isUplink := func(x facts.Route) bool { return x.Link == l.Index && x.Gateway.IsValid() }
	return l.Address().IsSingleIP() && slices.ContainsFunc(host.Routes, toContainer) && !slices.ContainsFunc(host.Routes, isUplink)
}
