package state

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// TestWayOut adds gateway interfaces to a network with egress and checks that they are removed with it.
func TestWayOut(t *testing.T) {
	w := newWorld(t)
	old := w.network("old")
	if err := Understood(withKind(&statev1.UpdateNetwork{Id: old.Id})); err != nil {
		t.Fatal(err)
	}
	w.raise()
	yes, no := true, false
	blue := w.doBy(2, &statev1.CreateNetwork{Name: "blue", Subnets: []string{"10.42.0.0/24", "2001:db8:42::/64"}, WayOut: true}).Network
	if blue == nil || !blue.WayOut || blue.Metadata {
		t.Fatalf("made %v", blue)
	}
	refused := func(what string, res *statev1.Result, kind statev1.Error_Kind, says string) {
		t.Helper()
		if res.GetError().GetKind() != kind || !strings.Contains(res.GetError().GetMessage(), says) {
			t.Errorf("%s: %v, want %v with %q", what, res, kind, says)
		}
	}
	refused("a port on a network without a way out", w.doBy(2, &statev1.AddEndpoint{Network: old.Id, Node: id(2), Host: true}), statev1.Error_KIND_REFUSED, "is internal")
	if n := w.doBy(2, &statev1.UpdateNetwork{Id: old.Id, WayOut: &yes, Metadata: &yes}).Network; n == nil || !n.WayOut || !n.Metadata || n.Index <= old.Index {
		t.Errorf("changed to %v", n)
	}
	before := w.Index()
	if n := w.doBy(2, &statev1.UpdateNetwork{Id: old.Id, WayOut: &yes}).Network; n == nil || !n.Metadata || w.Index() != before {
		t.Errorf("a change to what it is already makes %v", n)
	}
	w.doBy(2, &statev1.UpdateNetwork{Id: old.Id, WayOut: &no})
	rate, most := uint32(5000), uint32(maxFloodRate+1)
	if n := w.doBy(2, &statev1.UpdateNetwork{Id: old.Id, FloodRate: &rate}).Network; n.GetFloodRate() != rate || !n.Metadata {
		t.Errorf("another flood rate makes %v", n)
	}
	refused("a flood rate beyond all bounds", w.doBy(2, &statev1.UpdateNetwork{Id: old.Id, FloodRate: &most}), statev1.Error_KIND_INVALID, "out of range")

	w.must(&statev1.UpdateNode{Id: id(2), Availability: statev1.Availability_AVAILABILITY_DRAIN})
	port := w.doBy(2, &statev1.AddEndpoint{Network: blue.Id, Node: id(2), Host: true}).Endpoint
	if port == nil || !port.Host || len(port.Ips) != 2 {
		t.Fatalf("a drained node got the port %v", port)
	}
	w.must(&statev1.UpdateNode{Id: id(2), Availability: statev1.Availability_AVAILABILITY_ACTIVE})
	refused("a second port", w.doBy(2, &statev1.AddEndpoint{Network: blue.Id, Node: id(2), Host: true}), statev1.Error_KIND_EXISTS, port.Id)
	web := w.endpoint(blue, "web")
	refused("a network with a container", w.do(&statev1.RemoveNetwork{Id: blue.Id}), statev1.Error_KIND_IN_USE, "has 1 endpoints, such as web")
	refused("a node with a container", w.do(&statev1.RemoveNode{Id: id(2)}), statev1.Error_KIND_IN_USE, "web")

	follower, loaded := NewReplica(), NewReplica()
	for _, b := range w.batches {
		if _, err := follower.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := loaded.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
		t.Fatal(err)
	}
	_, want := w.Position()
	for name, c := range map[string]*Replica{"by batches": follower, "by a snapshot": loaded} {
		if _, sum := c.Position(); sum != want || !c.Network(blue.Id).WayOut || !c.Endpoint(port.Id).Host {
			t.Errorf("%s: sum %x, want %x; %v, %v", name, sum, want, c.Network(blue.Id), c.Endpoint(port.Id))
		}
	}

	w.must(&statev1.RemoveEndpoint{Id: web.Id})
	w.must(&statev1.RemoveNetwork{Id: blue.Id})
	if w.Endpoint(port.Id) != nil || w.Network(blue.Id) != nil {
		t.Error("the network or the node's port on it is left")
	}
	w.must(&statev1.RemoveNode{Id: id(2)})
}

// TestPortsHideNothing removes a node whose gateway interfaces sort before its container, and a node with only gateway
// interfaces.
func TestPortsHideNothing(t *testing.T) {
	w := newWorld(t)
	w.raise()
	var networks []*statev1.Network
	for i := range 8 {
		n := w.doBy(2, &statev1.CreateNetwork{Name: fmt.Sprint("net", i), WayOut: true}).Network
		w.doBy(2, &statev1.AddEndpoint{Network: n.Id, Node: id(2), Host: true})
		networks = append(networks, n)
	}
	web := w.endpoint(networks[0], "web")
	if w.Endpoints("", id(2))[0].Id == web.Id {
		t.Fatal("the container comes first, which proves nothing")
	}
	if res := w.do(&statev1.RemoveNode{Id: id(2)}); res.GetError().GetKind() != statev1.Error_KIND_IN_USE {
		t.Errorf("a node with a container was removed: %v", res)
	}
	w.must(&statev1.RemoveEndpoint{Id: web.Id})
	w.must(&statev1.RemoveNode{Id: id(2)})
	if left := w.Endpoints("", ""); len(left) > 0 {
		t.Errorf("ports are left of the node: %v", left)
	}
}
