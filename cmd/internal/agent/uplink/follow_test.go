package uplink

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// describedHost builds a host from statements that are separated by semicolons:
//
//	NAME KIND [mac=MAC] [master=NAME] [down] [ADDRESS/BITS...]   an interface, with the routes to its subnets unless "noroute" follows
//	PREFIX via|dev NAME... [from=ADDRESS]                 a route; of equal routes the first wins
func describedHost(text string) *host {
	type entry struct {
		route.Entry
		from netip.Addr
	}
	var routes []entry
	h := new(host)
	for statement := range strings.SplitSeq(text, ";") {
		words := strings.Fields(statement)
		if len(words) == 0 {
			continue
		}
		if to, err := netip.ParsePrefix(words[0]); err == nil {
			e := entry{Entry: route.Entry{Key: route.Key{Dst: to, Table: 254}}}
			for _, w := range words[2:] {
				if from, ok := strings.CutPrefix(w, "from="); ok {
					e.from, e.Table = netip.MustParseAddr(from), 5
				} else {
					e.Hops = append(e.Hops, route.Hop{Index: h.named(w).index, Gateway: words[1] == "via"})
				}
			}
			routes = append(routes, e)
			continue
		}
		d := &device{link: link{Name: words[0], Kind: words[1], Tunnel: words[1] == "tuntap" || words[1] == "wireguard"}, index: len(h.devices) + 1}
		for _, w := range words[2:] {
			switch key, value, _ := strings.Cut(w, "="); key {
			case "mac":
				d.MAC = value
			case "master":
				d.master = h.named(value).index
			case "down":
				d.down = true
			case "noroute":
				routes = routes[:len(routes)-1]
			default:
				d.Addresses = append(d.Addresses, netip.MustParsePrefix(w))
				routes = append(routes, entry{Entry: route.Entry{Key: route.Key{Dst: netip.MustParsePrefix(w).Masked(), Table: 254}, Hops: []route.Hop{{Index: d.index}}}})
			}
		}
		h.devices = append(h.devices, d)
	}
	h.match = func(src, dst netip.Addr) (index int, to route.Key) {
		for _, e := range routes {
			if e.Dst.Contains(dst) && (!e.from.IsValid() && e.Dst.Bits() > to.Dst.Bits() || src.IsValid() && e.from == src) {
				if index, to = e.Hops[0].Index, e.Key; src.IsValid() { // the source is a part of the multipath hash
					index = e.Hops[len(e.Hops)-1].Index
				}
			}
		}
		return index, to
	}
	h.by = func(src, dst netip.Addr, index int) (best route.Alternative, ok bool) {
		for i, e := range routes {
			applies := e.Dst.Contains(dst) && (!e.from.IsValid() || e.from == src)
			if applies && e.Hops[0].Index == index && e.Dst.Bits() > best.Prefix.Bits() {
				best, ok = route.Alternative{Steered: route.Steered{Dst: dst, Index: index}, Prefix: e.Dst, Metric: uint32(i)}, true
			}
		}
		return best, ok
	}
	h.routes = func(wanted func(netip.Prefix) bool) (out []route.Entry) {
		for _, e := range routes {
			if wanted(e.Dst) {
				out = append(out, e.Entry)
			}
		}
		return out
	}
	return h
}

func addresses(text string) (out []netip.Addr) {
	for s := range strings.FieldsSeq(text) {
		out = append(out, netip.MustParseAddr(s))
	}
	return out
}

const (
	public  = "eth0 device mac=a 192.0.2.2/24 2001:db8::2/64; 0.0.0.0/0 via eth0; ::/0 via eth0;"
	vpn     = "vpn0 tuntap 198.51.100.2/24;"
	vlan    = "eth1 device mac=b 198.51.100.2/24;"
	backup  = "eth1 device mac=b 198.51.100.2/24; 0.0.0.0/0 via eth1;"
	fabric  = "lo loopback 10.0.0.2/32; eth1 device 10.1.0.1/31; eth2 device 10.2.0.1/31;"
	nearby  = "198.51.100.1"
	faraway = "203.0.113.1"
)

// A node records its underlay on one host, and then finds itself on others.
func TestFollow(t *testing.T) {
	for name, c := range map[string]struct {
		own, nodes string
		joined     bool     // through the first node
		hosts      []string // "NODES | HOST" changes the nodes too
		want       string
	}{
		"a VPN":                           {hosts: []string{public + vpn}, want: "vpn0"},
		"the VPN is down":                 {hosts: []string{public + vpn, public}, joined: true, want: "vpn0"},
		"its route is gone":               {hosts: []string{public + vpn, public + "vpn0 tuntap 198.51.100.2/24 noroute"}, joined: true, want: "vpn0"},
		"it returns under another name":   {hosts: []string{public + vpn, public, public + "tun7 tuntap 198.51.100.2/24"}, want: "tun7"},
		"it is renumbered":                {hosts: []string{public + vpn, public + "vpn0 tuntap 10.8.0.6/24"}, want: "vpn0"},
		"another VPN has its prefix":      {hosts: []string{public + vpn, public + "tun7 tuntap 198.51.100.9/24"}, want: "vpn0"},
		"a NIC has its address":           {hosts: []string{public + vpn, public + vlan}, want: "vpn0"},
		"DHCP pushes a specific route":    {hosts: []string{public + vpn, public + vpn + "eth1 device 10.1.0.2/24; 198.51.100.0/25 via eth1"}, want: "vpn0"},
		"a node moves to the Internet":    {hosts: []string{public + vpn, faraway + "|" + public + vpn}, want: "vpn0"},
		"joined through a public address": {hosts: []string{public + vpn}, nodes: faraway, joined: true, want: "vpn0"},
		"a tunnel for each node":          {hosts: []string{public + vpn + "vpn1 tuntap; 203.0.113.1/32 dev vpn1"}, nodes: faraway, want: "vpn0 vpn1"},
		"a full tunnel":                   {hosts: []string{vpn + "0.0.0.0/0 dev vpn0;" + public, public}, nodes: faraway, joined: true, want: "vpn0"},
		"a full tunnel in halves":         {hosts: []string{public + vlan + "0.0.0.0/1 dev eth1; 128.0.0.0/1 dev eth1", public + vlan}, nodes: faraway, joined: true, want: "eth1"},
		"an IPv6 VPN":                     {hosts: []string{public + "wg0 wireguard fd00::2/64", public}, own: "fd00::2", nodes: "fd00::1", want: "wg0"},

		"a private VLAN":                   {hosts: []string{public + vlan, public}, joined: true, want: "eth1"},
		"its address is on the public NIC": {hosts: []string{public + vlan, "eth0 device mac=a 192.0.2.2/24 198.51.100.2/24"}, want: "eth1"},
		"another NIC has its prefix":       {hosts: []string{public + vlan, public + "eth2 device mac=c 198.51.100.9/24"}, want: "eth1"},
		"a node moves to the public LAN":   {hosts: []string{public + vlan, "192.0.2.3|" + public + vlan}, want: "eth1"},
		"the route to a site is gone":      {hosts: []string{public + vlan + "203.0.113.0/24 via eth1", public + vlan + "eth2 device; 203.0.0.0/16 via eth2"}, nodes: faraway, joined: true, want: "eth1"},
		"it is renamed and renumbered":     {hosts: []string{public + vlan, public + "lan0 device mac=b 10.1.0.2/24"}, want: "lan0"},
		"the NICs swap names":              {hosts: []string{public + vlan, "eth1 device mac=a 192.0.2.2/24; eth0 device mac=b"}, want: "eth0"},
		"it becomes a bridge port":         {hosts: []string{public + vlan, public + "br0 bridge mac=b 10.1.0.2/24; eth1 device mac=b master=br0"}, want: "br0"},
		"a new NIC has its name":           {hosts: []string{public + vlan, public + "eth1 device mac=c 10.1.0.2/24"}, want: "eth1"},
		"two NICs in one subnet":           {hosts: []string{"eth0 device 198.51.100.9/24;" + vlan}, want: "eth0 eth1"},
		"a second private network":         {hosts: []string{public + vlan + "eth2 device 203.0.113.2/24"}, nodes: nearby + " " + faraway, want: "eth1 eth2"},
		"a rule for the source address":    {hosts: []string{public + vlan + "eth2 device; 0.0.0.0/0 via eth2 from=198.51.100.2"}, nodes: faraway, want: "eth1 eth2"},
		"the table of that rule is empty":  {hosts: []string{public + vlan + "0.0.0.0/0 via eth1 from=198.51.100.2", public + vlan}, nodes: faraway, joined: true, want: "eth1"},
		"ECMP beside the VLAN":             {hosts: []string{"eth0 device; eth2 device; 0.0.0.0/0 via eth0 eth2;" + vlan}, nodes: faraway, want: "eth1"},
		"joined by the default route":      {hosts: []string{public + vlan}, nodes: faraway, joined: true, want: "eth0 eth1"},
		"a floating address":               {hosts: []string{public + vlan}, own: "198.51.100.2 203.0.113.7", want: "eth0 eth1"},

		"a backup uplink":            {hosts: []string{public + backup}, own: "192.0.2.2", nodes: faraway, want: "eth0 eth1"},
		"no backup for neighbours":   {hosts: []string{public + backup}, own: "192.0.2.2", nodes: "192.0.2.1", want: "eth0"},
		"the default route moves":    {hosts: []string{public + vlan, "eth0 device mac=a;" + backup}, own: "192.0.2.2", nodes: faraway, want: "eth0 eth1"},
		"ECMP":                       {hosts: []string{"eth0 device 192.0.2.2/24;" + vlan + "0.0.0.0/0 via eth0 eth1"}, own: "192.0.2.2", nodes: faraway, want: "eth0 eth1"},
		"a routed fabric":            {hosts: []string{public + fabric + "10.0.0.1/32 via eth1 eth2"}, own: "10.0.0.2", nodes: "10.0.0.1", want: "eth1 eth2"},
		"its routes are withdrawn":   {hosts: []string{public + fabric + "10.0.0.1/32 via eth2", public + fabric}, own: "10.0.0.2", nodes: "10.0.0.1", joined: true, want: "eth2"},
		"a fabric of default routes": {hosts: []string{fabric + "0.0.0.0/0 via eth1 eth2"}, own: "10.0.0.2", nodes: "10.0.0.1", want: "eth1 eth2"},
	} {
		own, nodes := addresses(cmp.Or(c.own, "198.51.100.2")), addresses(cmp.Or(c.nodes, nearby))
		choice := controlplane.Choice{Stated: own}
		if c.joined {
			choice.Toward = nodes[0]
		}
		r := first(describedHost(c.hosts[0]), choice, own, nil)
		var scope *route.Scope
		for _, text := range c.hosts {
			if others, rest, ok := strings.Cut(text, "|"); ok {
				nodes, text = addresses(others), rest
			}
			dir := t.TempDir() // each step is a restart too
			if err := newStore(&Config{DataDir: dir}).save(&r); err != nil {
				t.Fatal(err)
			}
			loaded, err := newStore(&Config{DataDir: dir}).load()
			if err != nil {
				t.Fatal(err)
			}
			r, scope = follow(describedHost(text), *loaded, nodes, choice.Toward)
		}
		if got := strings.Join(scope.Devices(), " "); got != c.want {
			t.Errorf("%s: allowed %q, want %q", name, got, c.want)
		}
	}
}

func TestInherited(t *testing.T) {
	joined := controlplane.Choice{Derived: true, Toward: netip.MustParseAddr(nearby)}
	stated := controlplane.Choice{Stated: addresses("198.51.100.2")}
	const split = "eth0 device 192.0.2.2/24; 0.0.0.0/0 via eth0; eth1 device 2001:db8::2/64; ::/0 via eth1;"
	for name, c := range map[string]struct {
		host      string
		choice    controlplane.Choice
		has, want string
	}{
		"a public IPv6 address was added":  {public + vpn, joined, "198.51.100.2 2001:db8::2", "vpn0"},
		"it left the VPN during an outage": {public + vpn, joined, "192.0.2.2 2001:db8::2 198.51.100.2", "vpn0"},
		"the VPN is down":                  {public, joined, "198.51.100.2 2001:db8::2", ""},
		"the VPN has no route":             {public + "vpn0 tuntap 198.51.100.2/24 noroute; 198.0.0.0/8 via eth0", joined, "198.51.100.2", "vpn0"},
		"it was renumbered meanwhile":      {public + vpn, joined, "198.51.100.9", "vpn0"},
		"an advertised address":            {public + vpn, stated, "198.51.100.2", "vpn0"},
		"that is missing":                  {public, stated, "198.51.100.2", ""},
		"the first release, on a VPN":      {public + vpn, controlplane.Choice{}, "198.51.100.2 2001:db8::2", "vpn0"},
		"an uplink for each family":        {split, controlplane.Choice{Derived: true}, "192.0.2.2 2001:db8::2", "eth0 eth1"},
		"no replica":                       {public, joined, "", ""},
	} {
		h := describedHost(c.host)
		_, scope := follow(h, inherited(h, c.choice, addresses(c.has), nil), addresses(nearby), c.choice.Toward)
		if got := strings.Join(scope.Devices(), " "); got != c.want {
			t.Errorf("%s: allowed %q, want %q", name, got, c.want)
		}
	}
}

func TestListed(t *testing.T) {
	h := describedHost(public + vpn)
	for list, want := range map[string]string{
		"any":                  "eth0>198.51.100.1 eth0>203.0.113.1 vpn0>198.51.100.1 vpn0>203.0.113.1",
		"vpn0":                 "vpn0>198.51.100.1 vpn0>203.0.113.1",
		"198.51.100.0/24":      "vpn0>198.51.100.1",
		"eth0 198.51.100.0/24": "eth0>198.51.100.1 eth0>203.0.113.1 vpn0>198.51.100.1",
		"10.0.0.0/8":           "",
	} {
		allowed, err := route.ParseAllowed(strings.Fields(list))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, d := range h.devices {
			for _, to := range addresses(nearby + " " + faraway) {
				if listed(h, allowed).Allows(d.Name, to) {
					got = append(got, fmt.Sprint(d.Name, ">", to))
				}
			}
		}
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s allows %q, want %q", list, got, want)
		}
	}
}

func TestStaticPeers(t *testing.T) {
	peers := addresses(nearby + " " + faraway)
	for name, c := range map[string]struct {
		hosts []string
		want  string // the peers that eth0 may carry
	}{
		"no tunnel":                    {[]string{public + vlan, public}, nearby + " " + faraway},
		"the VPN goes down":            {[]string{public + vpn, public}, faraway},
		"it comes after the daemon":    {[]string{public, public + vpn, public}, faraway},
		"a full tunnel comes and goes": {[]string{public, public + "tun0 tuntap; 128.0.0.0/1 dev tun0", public}, nearby + " " + faraway},
	} {
		p := pins{}
		for _, text := range c.hosts {
			p.follow(describedHost(text), peers)
		}
		got := slices.DeleteFunc(slices.Clone(peers), func(a netip.Addr) bool { return !p.extend(nil, peers).Allows("eth0", a) })
		if !slices.Equal(got, addresses(c.want)) {
			t.Errorf("%s: eth0 may carry %v, want %s", name, got, c.want)
		}
	}
}
