package uplink

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// allowedOn returns the interfaces that a node with a record allows on a host.
func allowedOn(text string, r *record, m membership) (*record, string) {
	m.id = "self"
	t, h := &Tracker{record: r, pins: pins{}}, describedHost(text)
	r, scope := t.derive(h, t.recordOf(h, m), m)
	return r, strings.Join(scope.Devices(), " ")
}

func TestLateNetwork(t *testing.T) {
	own, manager := Request{Advertise: []string{"198.51.100.2"}}, Request{Remotes: []string{nearby}}
	backup := Request{Nodes: addresses(nearby + " " + faraway)}
	for name, c := range map[string]struct {
		req          Request
		before, then string
		want         string
	}{
		"init before the VPN":          {own, public, public + vpn, "vpn0"},
		"init before the VLAN":         {own, public, public + vlan, "eth1"},
		"a floating IP on the NIC":     {own, public, "eth0 device mac=a 192.0.2.2/24 198.51.100.2/32", "eth0"},
		"a floating IP on a macvlan":   {own, public, public + "vrrp macvlan 198.51.100.2/32", "eth0 vrrp"},
		"a floating IP on lo":          {own, public, public + "lo loopback 198.51.100.2/24", "eth0"},
		"join before the VPN":          {manager, public, public + vpn, "vpn0"},
		"a full tunnel comes":          {manager, public, public + "tun0 tuntap 10.8.0.6/24; 128.0.0.0/1 dev tun0", "eth0 tun0"},
		"restore on a VPN":             {backup, public + vpn, public, "vpn0"},
		"restore before the VPN":       {backup, public, public + vpn, "vpn0"},
		"restore on the same address":  {Request{Nodes: addresses("198.51.100.2")}, public + vpn, public + vpn, "vpn0"},
		"restore beside an unused VPN": {Request{Nodes: addresses("192.0.2.1")}, public + vpn, public + vpn, "eth0"},
	} {
		h, change := describedHost(c.before), &Change{t: new(Tracker)}
		if err := change.choose(h, addressed{h}, c.req, route.Allowed{}); err != nil {
			t.Fatal(name, err)
		}
		m := membership{choice: change.Choice, addresses: change.Addresses}
		if change.joins {
			m.others = addresses(nearby)
		}
		r, _ := allowedOn(c.before, &change.record, m)
		if _, got := allowedOn(c.then, r, m); got != c.want {
			t.Errorf("%s: allowed %q, want %q", name, got, c.want)
		}
	}
}

func TestUpgrade(t *testing.T) {
	for name, c := range map[string]struct {
		own, manager string
		hosts        []string
		want         string
	}{
		"during an outage":              {"192.0.2.2", nearby, []string{public, public + vpn, public}, "vpn0"},
		"a manager on another NIC":      {"198.51.100.2", "192.0.2.1", []string{public + vlan}, "eth0 eth1"},
		"a manager on both NICs":        {"198.51.100.2", "192.0.2.1 " + nearby, []string{public + vlan}, "eth1"},
		"a manager outside the VPN":     {"198.51.100.2", "192.0.2.1", []string{public + vpn}, "vpn0"},
		"the VLAN's route is withdrawn": {"198.51.100.2", "192.0.2.1", []string{public + "eth1 device 198.51.100.2/24 noroute"}, "eth1"},
	} {
		m := membership{choice: controlplane.Choice{Derived: true, Toward: netip.MustParseAddr(nearby)}, addresses: addresses(c.own), managers: addresses(c.manager)}
		m.others = m.managers[:1]
		var (
			r   *record
			got string
		)
		for _, text := range c.hosts {
			r, got = allowedOn(text, r, m)
		}
		if got != c.want {
			t.Errorf("%s: allowed %q, want %q", name, got, c.want)
		}
	}
}

// A manager refuses a new node, or admits it and may advertise a further address.
func TestNewNode(t *testing.T) {
	for name, c := range map[string]struct{ host, own, node, want string }{
		"on the same network":    {public + vlan, "192.0.2.2", "192.0.2.3", "[]"},
		"on a second NIC":        {public + vlan, "192.0.2.2", nearby, "[198.51.100.2]"},
		"on the VPN":             {public + vpn, "198.51.100.2", nearby, "[]"},
		"outside the VPN":        {public + vpn, "198.51.100.2", "192.0.2.3", "refused: eth0"},
		"one address on the VPN": {public + vpn, "198.51.100.2", "192.0.2.3 " + nearby, "[]"},
		"without a route":        {vpn, "198.51.100.2", faraway, "[]"},
	} {
		h, node := describedHost(c.host), addresses(c.node)
		r, scope := follow(h, first(h, controlplane.Choice{Derived: true}, addresses(c.own), nil), node[:1], netip.Addr{})
		got := fmt.Sprint(r.facing(node[:1]))
		if d := leaving(h, &r, scope, node); d != nil {
			got = "refused: " + d.Name
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
