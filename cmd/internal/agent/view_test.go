package agent

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

//test:background
func TestViewOfNodesBehindNAT(t *testing.T) {
	const server, home, other = "0000000000000001", "0000000000000002", "0000000000000003"
	v := newView()
	v.self, v.local = home, []netip.Addr{netip.MustParseAddr("192.168.1.10")}
	set := func(id, address string, role statev1.Role, behindNAT bool) {
		v.setNode(id, &statev1.Node{Id: id, Role: role, Addresses: []string{address}, BehindNat: behindNAT})
	}
	check := func(want string) {
		t.Helper()
		if got := fmt.Sprint(v.peer(other), v.candidates(other), v.hubs()); got != want {
			t.Errorf("the peer, its candidates and the hubs are %s, want %s", got, want)
		}
	}
	set(server, "192.0.2.1", statev1.Role_ROLE_MANAGER, false)
	set(home, "192.168.1.10", statev1.Role_ROLE_WORKER, false)
	set(other, "192.168.1.11", statev1.Role_ROLE_WORKER, false)
	check("192.168.1.11 [192.168.1.11] []")

	set(other, "192.168.1.11", statev1.Role_ROLE_WORKER, true)
	check("100::3 [100::3] [{192.0.2.1 true}]")

	clear(v.dirtyNodes)
	set(home, "192.168.1.10", statev1.Role_ROLE_WORKER, true)
	check("100::3 [100::3 192.168.1.11] [{192.0.2.1 true}]")
	if !v.dirtyNodes[other] {
		t.Error("the VTEP does not get the private address")
	}
}

//test:background
func TestPrivateAddressIsNoIdentityBetweenSites(t *testing.T) {
	const manager, home = "0000000000000001", "0000000000000002"
	for _, c := range []struct {
		local     string
		behindNAT bool
		want      string
	}{
		{"192.168.1.10", true, "192.168.1.10"},
		{"2001:db8::10", true, "192.168.1.10"},
		{"192.168.1.10", false, "invalid IP"}, // this host has taken the address over
		{"2001:db8::10", false, "invalid IP"},
	} {
		v := newView()
		v.self, v.local = home, []netip.Addr{netip.MustParseAddr(c.local)}
		v.setNode(manager, &statev1.Node{Id: manager, Addresses: []string{"192.168.1.10", "192.0.2.1"}})
		v.setNode(home, &statev1.Node{Id: home, Addresses: []string{c.local}, BehindNat: c.behindNAT})
		if got := v.peer(manager).String(); got != c.want {
			t.Errorf("%+v: the manager is named %s", c, got)
		}
	}
}
