package state

import (
	"bytes"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// TestSpare reserves spare addresses on a node and assigns them to containers one by one.
func TestSpare(t *testing.T) {
	w := newWorld(t)
	w.raise()
	red := w.network("red", "10.42.0.0/29") // six addresses
	spare := func() *statev1.Endpoint {
		t.Helper()
		res := w.doBy(2, &statev1.AddEndpoint{Network: red.Id, Node: id(2), Spare: true})
		if e := res.Endpoint; e == nil || !e.Spare || len(e.Ips) != 1 {
			t.Fatalf("a spare endpoint: %v", res)
		}
		return res.Endpoint
	}
	for _, bad := range []*statev1.AddEndpoint{{Name: "x"}, {Aliases: []string{"x"}}, {LeaseEnd: at(60)}} {
		bad.Network, bad.Node, bad.Spare = red.Id, id(2), true
		if res := w.doBy(2, bad); res.GetError().GetField() != "add_endpoint.spare" {
			t.Errorf("%v: %v", bad, res)
		}
	}

	first, second := spare(), spare()
	web := w.endpoint(red, "web")
	if slices.Contains(first.Ips, web.Ips[0]) || slices.Contains(second.Ips, web.Ips[0]) {
		t.Errorf("%v was given twice", web.Ips)
	}
	take := func(e *statev1.Endpoint, name string) *statev1.Result {
		return w.doBy(2, &statev1.UpdateEndpoint{Id: e.Id, Taken: &statev1.Taken{Name: name}})
	}
	for _, bad := range []string{"web", "-"} {
		if res := take(first, bad); res.GetError().GetField() != "update_endpoint.taken.name" {
			t.Errorf("taken by %q: %v", bad, res)
		}
	}
	for _, name := range []string{"db", "db", "cache", ""} {
		if res := take(first, name); res.Error != nil || res.Endpoint.Spare || res.Endpoint.Name != name || !slices.Equal(res.Endpoint.Ips, first.Ips) {
			t.Errorf("taken by %q: %v", name, res)
		}
	}
	w.doBy(2, &statev1.UpdateEndpoint{Id: first.Id, Aliases: &statev1.Aliases{Names: []string{"pool"}}})
	if e := take(first, "").Endpoint; len(e.Aliases) > 0 {
		t.Errorf("the next container has the aliases %v", e.Aliases)
	}
	if w.EndpointByName(red.Id, "db") != nil {
		t.Error("a name is left behind")
	}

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
		if _, sum := c.Position(); sum != want || !c.Endpoint(second.Id).Spare || c.Endpoint(first.Id).Spare {
			t.Errorf("%s: sum %x, want %x; %v", name, sum, want, c.Endpoints(red.Id, ""))
		}
	}

	// Only leases are collected, except after a restore.
	w.must(&statev1.CollectLeases{})
	if w.Endpoint(second.Id) == nil {
		t.Error("the stock was collected")
	}
	if res := w.doBy(2, &statev1.CollectLeases{Spares: true}); res.Collected != 1 || w.Endpoint(second.Id) != nil || w.Endpoint(first.Id) == nil {
		t.Errorf("after a restore: %v, %v", res, w.Endpoints(red.Id, ""))
	}

	// Spare addresses are freed with their node or network.
	for range 2 {
		spare()
	}
	for _, e := range []*statev1.Endpoint{first, web} {
		w.must(&statev1.RemoveEndpoint{Id: e.Id})
	}
	w.must(&statev1.RemoveNode{Id: id(2)})
	for range 6 {
		w.must(&statev1.AddEndpoint{Network: red.Id, Node: id(1)})
	}
	for _, e := range w.Endpoints(red.Id, "") {
		w.must(&statev1.RemoveEndpoint{Id: e.Id})
	}
	w.doBy(2, &statev1.AddEndpoint{Network: red.Id, Node: id(1), Spare: true})
	w.must(&statev1.RemoveNetwork{Id: red.Id})
}
