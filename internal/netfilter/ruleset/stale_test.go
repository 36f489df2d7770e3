package ruleset

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/ctflow"
)

// flow returns a UDP flow: from, to, and both as the receiver sees them.
func flow(ends ...string) ctflow.Flow {
	at := func(i int) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr(ends[i%len(ends)]), 443) }
	return ctflow.Flow{Original: ctflow.Tuple{Protocol: unix.IPPROTO_UDP, Src: at(0), Dst: at(1)}, Reply: ctflow.Tuple{Protocol: unix.IPPROTO_UDP, Src: at(3), Dst: at(2)}}
}

func TestStaleOnRoutedNetworks(t *testing.T) {
	var local prefixes
	local.add(nets("192.0.2.1/32")[0])
	for name, c := range map[string]struct {
		flow               ctflow.Flow
		stale, ifOperators bool // the second is for RoutedByOperator
	}{
		"egress":                        {flow: flow("10.244.1.2", "192.0.2.9", "192.0.2.1", "192.0.2.9")},
		"egress without SNAT":           {flow: flow("10.244.1.2", "192.0.2.9"), stale: true},
		"to another host's container":   {flow: flow("10.244.1.2", "10.244.2.2")},
		"to the host":                   {flow: flow("10.244.1.2", "192.0.2.1")},
		"from the LAN":                  {flow: flow("192.0.2.9", "10.244.1.2"), stale: true},
		"from a bridged network":        {flow: flow("10.42.0.2", "10.244.1.2"), stale: true, ifOperators: true},
		"to a bridged network":          {flow: flow("10.244.1.2", "10.42.0.2"), stale: true, ifOperators: true},
		"a node port of kube-proxy":     {flow: flow("192.0.2.9", "192.0.2.1", "192.0.2.9", "10.244.1.2")},
		"a cluster IP of kube-proxy":    {flow: flow("10.244.1.2", "10.96.0.10", "10.244.1.2", "10.244.2.2")},
		"a reply to another host's pod": {flow: flow("10.244.2.2", "192.0.2.9")},
	} {
		for egress, want := range map[Egress]bool{Masqueraded: c.stale, MasqueradedByCNI: c.stale, RoutedByOperator: c.ifOperators} {
			n := routedExample()
			n.Routed.Egress = egress
			if got := newJudge(changes{gap: true}, []Network{bridgedExample(), n}, local).stale(c.flow); got != want {
				t.Errorf("%s, with egress %d: stale is %v", name, egress, got)
			}
		}
	}
}
