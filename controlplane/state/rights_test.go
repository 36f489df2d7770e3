package state

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Several endpoints may be allowed one address, which is then never assigned. An assigned address cannot be allowed to
// another endpoint.
func TestAllowedAddresses(t *testing.T) {
	w := newWorld(t)
	w.raise()
	red := w.doBy(2, &statev1.CreateNetwork{Name: "red", Subnets: []string{"10.42.0.0/28", "2001:db8:42::/64"}, Gateways: []string{"10.42.0.14", ""}}).Network
	blue := w.network("blue", "10.43.0.0/24")
	add := func(k *statev1.AddEndpoint) *statev1.Result {
		t.Helper()
		k.Network, k.Node = red.Id, id(2)
		return w.doBy(2, k)
	}
	allow := []string{"10.42.0.2/32", "10.42.0.4/30", "2001:db8:42::c8/128"}
	one := add(&statev1.AddEndpoint{Name: "one", Ips: []string{"10.42.0.1"}, AllowAddresses: []string{allow[2], allow[1], allow[0], allow[1]}, Router: true}).Endpoint
	if !slices.Equal(one.GetAllowAddresses(), allow) || !one.Router {
		t.Fatalf("added %v", one)
	}
	two := add(&statev1.AddEndpoint{Name: "two", AllowAddresses: allow[:1]}).Endpoint
	if two == nil || two.Ips[0] != "10.42.0.3" {
		t.Fatalf("the next one is %v, want the first address that is free and not allowed to anybody", two)
	}
	for _, bad := range []struct {
		res   *statev1.Result
		kind  statev1.Error_Kind
		field string
		says  string
	}{
		{add(&statev1.AddEndpoint{AllowAddresses: []string{"10.42.0.1/32"}}), statev1.Error_KIND_EXISTS, "add_endpoint.allow_addresses", "10.42.0.1 is the address of endpoint one"},
		{add(&statev1.AddEndpoint{AllowAddresses: []string{"10.42.0.0/30"}}), statev1.Error_KIND_EXISTS, "add_endpoint.allow_addresses", "endpoint"},
		{add(&statev1.AddEndpoint{AllowAddresses: []string{"10.42.0.14/32"}}), statev1.Error_KIND_INVALID, "add_endpoint.allow_addresses", "the gateway"},
		{add(&statev1.AddEndpoint{AllowAddresses: []string{"10.42.0.2"}}), statev1.Error_KIND_INVALID, "add_endpoint.allow_addresses[0]", "not a prefix"},
		{add(&statev1.AddEndpoint{AllowAddresses: []string{"0.0.0.0/0"}}), statev1.Error_KIND_INVALID, "add_endpoint.allow_addresses[0]", "router"},
		{add(&statev1.AddEndpoint{Ips: []string{"10.42.0.5"}}), statev1.Error_KIND_EXISTS, "add_endpoint.ips[0]", "endpoint one"},
		{add(&statev1.AddEndpoint{Ips: []string{"2001:db8:42::c8"}}), statev1.Error_KIND_EXISTS, "add_endpoint.ips[0]", "endpoint one"},
		{w.doBy(2, &statev1.UpdateEndpoint{Id: two.Id, AllowAddresses: &statev1.Addresses{Prefixes: []string{"10.42.0.1/32"}}}), statev1.Error_KIND_EXISTS, "update_endpoint.allow_addresses", "endpoint one"},
	} {
		if e := bad.res.GetError(); e.GetKind() != bad.kind || e.GetField() != bad.field || !strings.Contains(e.GetMessage(), bad.says) {
			t.Errorf("%v, want %v of %s with %q", bad.res, bad.kind, bad.field, bad.says)
		}
	}
	if e := w.doBy(2, &statev1.AddEndpoint{Network: blue.Id, Node: id(2), Ips: []string{"10.43.0.2"}, AllowAddresses: []string{"10.42.0.1/32"}}); e.Error != nil {
		t.Errorf("on another network: %v", e)
	}
	// 1 to 7 are taken or allowed, and 14 and 15 are reserved.
	for i, want := range []string{"10.42.0.8", "10.42.0.9", "10.42.0.10", "10.42.0.11", "10.42.0.12", "10.42.0.13"} {
		if e := add(&statev1.AddEndpoint{}).GetEndpoint(); e == nil || e.Ips[0] != want {
			t.Fatalf("endpoint %d is %v, want %s", i, e, want)
		}
	}
	if e := add(&statev1.AddEndpoint{}); e.GetError().GetKind() != statev1.Error_KIND_EXHAUSTED {
		t.Errorf("one too many: %v", e)
	}
	no := false
	if e := w.doBy(2, &statev1.UpdateEndpoint{Id: one.Id, Router: &no}).Endpoint; e.GetRouter() || len(e.GetAllowAddresses()) != 3 {
		t.Errorf("changed to %v", e)
	}
	mac, another := []byte{2, 0, 0, 0, 0, 7}, []byte{2, 0, 0, 0, 0, 8}
	allowMACs := func(e *statev1.Endpoint, macs ...[]byte) *statev1.Result {
		return w.doBy(2, &statev1.UpdateEndpoint{Id: e.Id, AllowMacs: &statev1.MACs{Macs: macs}})
	}
	if e := allowMACs(one, another, mac, mac).GetEndpoint(); len(e.GetAllowMacs()) != 2 || !bytes.Equal(e.AllowMacs[0], mac) || len(e.AllowAddresses) != 3 {
		t.Errorf("allowed %v", e)
	}
	for _, bad := range []*statev1.Result{allowMACs(two, mac), allowMACs(two, one.Mac), add(&statev1.AddEndpoint{Ips: []string{"10.42.0.8"}, Mac: mac})} {
		if bad.GetError().GetKind() != statev1.Error_KIND_EXISTS {
			t.Errorf("%v, want that it is another's", bad)
		}
	}
	copied := NewReplica()
	if _, err := copied.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
		t.Fatal(err)
	}
	follower := NewReplica()
	for _, b := range w.batches {
		if _, err := follower.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	_, want := w.Position()
	for _, r := range []*Replica{copied, follower} {
		if _, sum := r.Position(); sum != want || !slices.Equal(r.Endpoint(one.Id).AllowAddresses, allow) {
			t.Errorf("a copy has %v", r.Endpoint(one.Id))
		}
	}
	w.doBy(2, &statev1.UpdateEndpoint{Id: one.Id, AllowAddresses: &statev1.Addresses{}})
	if e := add(&statev1.AddEndpoint{}).GetEndpoint(); e == nil || e.Ips[0] != "10.42.0.4" {
		t.Errorf("what is allowed no more is not given out: %v", e)
	}
}
