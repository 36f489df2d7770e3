package ruleset

import (
	"fmt"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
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
			if got := newFlowChecker(changes{gap: true}, []Network{bridgedExample(), n}, local).stale(c.flow); got != want {
				t.Errorf("%s, with egress %d: stale is %v", name, egress, got)
			}
		}
	}
}

func TestSourcePorts(t *testing.T) {
	n, a, b := bridgedExample(), addrs("10.42.0.2"), addrs("10.42.0.3")
	n.Published = []Published{
		{Port: 80, To: a, ToPort: 80},
		{UDP: true, Port: 5061, To: a, ToPort: 443},
		{UDP: true, Port: 5060, To: addrs("10.42.0.2", "fd00:42::2"), ToPort: 443},
		{UDP: true, Address: addrs("127.0.0.1")[0], Port: 53, To: a, ToPort: 53},
		{UDP: true, Address: addrs("192.0.2.1")[0], Port: 54, To: a, ToPort: 54},
		{UDP: true, Address: addrs("192.0.2.2")[0], Port: 54, To: b, ToPort: 54},
	}
	if got := fmt.Sprint(sourcePorts([]Network{n})); got != "map[10.42.0.2:443:5060 [fd00:42::2]:443:5060]" {
		t.Errorf("the ports are %s", got)
	}
	for _, c := range []struct {
		from            string
		seenAs, changed uint16
		stale           bool
	}{
		{"10.42.0.2", 40000, 5060, true}, {"10.42.0.2", 40000, 53, false}, {"10.42.0.2", 5060, 5060, false},
		{"10.42.0.3", 5060, 5060, true}, {"10.42.0.3", 40000, 5060, false},
	} {
		f := flow(c.from, "192.0.2.9")
		f.Reply.Dst = netip.AddrPortFrom(addrs("192.0.2.1")[0], c.seenAs)
		j := newFlowChecker(changes{ports: map[port]bool{{unix.IPPROTO_UDP, c.changed}: true}}, []Network{n}, prefixes{})
		if j.stale(f) != c.stale {
			t.Errorf("%+v is wrong", c)
		}
	}
}

// A TCP entry goes only if its container is gone. Port 8080 leads to 10.42.0.2:80, and port 443 is one of the routing mesh.
func TestStaleTCP(t *testing.T) {
	var local prefixes
	local.addAddress(addrs("192.0.2.1")[0])
	now := []Network{bridgedExample()}
	gone := func(container string) changes {
		was := bridgedExample()
		was.Containers, was.Published[0].To = addrs(container), addrs(container)
		c := noChanges()
		c.noteGoneContainers([]Network{was}, nil)
		return c
	}
	restart := changes{gap: true}
	for name, c := range map[string]struct {
		changes        changes
		port           uint16
		server         string
		replied, stale bool
	}{
		"its container is gone":                 {gone("10.42.0.7"), 8080, "10.42.0.7:80", true, true},
		"its network is gone too":               {gone("10.43.0.7"), 8080, "10.43.0.7:80", true, true},
		"another container is gone":             {gone("10.42.0.8"), 8080, "10.42.0.7:80", true, false},
		"a successor has the address and port":  {gone("10.42.0.2"), 8080, "10.42.0.2:80", true, false},
		"a task has the address":                {gone("10.42.0.7"), 443, "10.42.0.7:443", true, false},
		"established, after a restart":          {restart, 8080, "10.42.0.7:80", true, false},
		"unanswered, after a restart":           {restart, 8080, "10.42.0.7:80", false, true},
		"a handshake during a restart":          {restart, 8080, "10.42.0.2:80", false, false},
		"a handshake with a task, the same":     {restart, 443, "10.42.0.7:443", false, false},
		"another program's DNAT, unanswered":    {restart, 8080, "172.17.0.2:80", false, false},
		"a program of the host, unanswered too": {restart, 8080, "192.0.2.1:8080", false, false},
	} {
		client, host := netip.MustParseAddrPort("192.0.2.9:1"), netip.AddrPortFrom(addrs("192.0.2.1")[0], c.port)
		f := ctflow.Flow{
			Original: ctflow.Tuple{Protocol: unix.IPPROTO_TCP, Src: client, Dst: host},
			Reply:    ctflow.Tuple{Protocol: unix.IPPROTO_TCP, Src: netip.MustParseAddrPort(c.server), Dst: client},
			Replied:  c.replied,
		}
		if got := newFlowChecker(c.changes, now, local).stale(f); got != c.stale {
			t.Errorf("%s: stale is %v", name, got)
		}
	}
}
