package service

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func TestIsPublic(t *testing.T) {
	// The addresses are only classified.
	for address, want := range map[string][2]bool{
		"192.0.3.1": {true, true}, "2001:db9::1": {true, true},
		"203.0.113.1": {false, true}, "2001:db8::1": {false, true},
		"10.0.0.1": {}, "100.64.0.1": {}, "198.18.0.1": {}, "fd00::1": {}, "127.0.0.1": {}, "fe80::1": {},
	} {
		a := netip.MustParseAddr(address)
		if got := [2]bool{isPublic(a, false), isPublic(a, true)}; got != want {
			t.Errorf("%v without and with NAT: %v, want %v", a, got, want)
		}
	}
}

func TestClearText(t *testing.T) {
	for networks, want := range map[string]string{
		"blue":                    "unencrypted network blue: create it again",
		"red blue":                "unencrypted networks blue, red: create them again",
		"a b c d e f g h i j k l": "i, j and 2 more: create",
	} {
		var all []*statev1.Network
		for name := range strings.FieldsSeq(networks) {
			all = append(all, &statev1.Network{Name: name})
		}
		if got := clearText("h1", all); !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
}

// The addresses are only classified. 192.0.3.0/24 stands for public ones in a cluster without NAT.
func TestOverInternet(t *testing.T) {
	node := func(id string, role statev1.Role, behindNAT bool, addresses ...string) *statev1.Node {
		return &statev1.Node{Id: id, Role: role, BehindNat: behindNAT, Addresses: addresses}
	}
	const manager, worker = statev1.Role_ROLE_MANAGER, statev1.Role_ROLE_WORKER
	var (
		server    = node("server", manager, false, "192.0.2.1")
		private   = node("private", manager, false, "10.0.0.1")
		floating  = node("floating", manager, false, "10.0.0.2", "192.0.3.2")
		public    = node("public", worker, false, "192.0.3.3")
		home      = node("home", worker, true, "198.51.100.10")
		neighbour = node("neighbour", worker, true, "198.51.100.11")
	)
	for name, c := range map[string]struct {
		self, other, hub *statev1.Node
		direct, joinedBy string
		noRouter, want   bool
	}{
		"a home to its server":             {self: home, other: server, hub: server, direct: "192.0.2.1", want: true},
		"the same, before any probe":       {self: home, other: server, hub: server, want: true},
		"the same, in a VPN":               {self: home, other: server, hub: server, direct: "192.0.2.1", noRouter: true},
		"the server to the home":           {self: server, other: home, hub: server, direct: "192.0.2.12", noRouter: true, want: true},
		"the same, without a path":         {self: server, other: home, hub: server, want: true},
		"NAT inside a company":             {self: private, other: home, hub: private, direct: "10.1.0.1"},
		"the same, without a path either":  {self: home, other: private, hub: private},
		"two hosts of one home":            {self: home, other: neighbour, hub: server, direct: "198.51.100.11", noRouter: true},
		"two homes through a relay":        {self: home, other: neighbour, hub: server, want: true},
		"two rented servers":               {self: floating, other: public, direct: "192.0.3.3", want: true},
		"public addresses on one LAN":      {self: floating, other: public, direct: "192.0.3.3", noRouter: true},
		"a floating IP that is not used":   {self: private, other: floating, direct: "10.0.0.2"},
		"the same, not probed":             {self: private, other: floating},
		"a floating IP that is used":       {self: public, other: floating, direct: "192.0.3.2", want: true},
		"a floating IP that the join used": {self: public, other: floating, joinedBy: "192.0.3.2", want: true},
		"a lab":                            {self: private, other: server, direct: "192.0.2.1"},
	} {
		v := &vantage{self: c.self, direct: map[string]netip.Addr{}, forwarded: func(netip.Addr) bool { return !c.noRouter }}
		if c.hub != nil {
			v.hubs = append(v.hubs, c.hub)
		}
		if c.direct != "" {
			v.direct[c.other.Id] = netip.MustParseAddr(c.direct)
		}
		v.joinedBy, _ = netip.ParseAddr(c.joinedBy)
		if got := v.overInternet(c.other); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestSpans(t *testing.T) {
	type endpoints = []*statev1.Endpoint
	far := []*statev1.Node{{Id: "far"}}
	for name, c := range map[string]struct {
		endpoints
		want bool
	}{
		"containers on both sides": {endpoints{{Node: "self"}, {Node: "far"}}, true},
		"the routing mesh":         {endpoints{{Node: "self", Host: true}, {Node: "far", Host: true}}, true},
		"only on this side":        {endpoints{{Node: "self"}, {Node: "near"}}, false},
		"only on the other side":   {endpoints{{Node: "far"}}, false},
		"a spare address":          {endpoints{{Node: "self"}, {Node: "far", Spare: true}}, false},
	} {
		if got := spans(c.endpoints, "self", far); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
