package collect

import (
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

func TestChanging(t *testing.T) {
	namespace := func(role facts.Role) *facts.Namespace {
		return &facts.Namespace{Inode: 1, Role: role, Links: []facts.Link{{Index: 1, VXLAN: new(facts.VXLAN)}, {Index: 2}}}
	}
	for _, c := range []struct {
		name   string
		role   facts.Role
		change func(*facts.Namespace)
		want   bool
	}{
		{"a container's interface", facts.Container, func(n *facts.Namespace) { n.Links[1].Up = true }, true},
		{"a container's route", facts.Container, func(n *facts.Namespace) { n.Routes = []facts.Route{{Link: 2}} }, true},
		{"a container resolves an address", facts.Container, func(n *facts.Namespace) { n.Neighbors = []facts.Neighbor{{Link: 2}} }, false},
		{"a container has stopped", facts.Container, func(n *facts.Namespace) { n.Inode = 2 }, true},
		{"a veth of the host", facts.Host, func(n *facts.Namespace) { n.Links = append(n.Links, facts.Link{Index: 3}) }, false},
		{"a tunnel's entry", facts.Host, func(n *facts.Namespace) { n.FDB = []facts.FDBEntry{{Link: 1, Static: true}} }, true},
	} {
		before, after := namespace(c.role), namespace(c.role)
		c.change(after)
		if markChanging([]*facts.Namespace{before}, []*facts.Namespace{after}); before.Changing != c.want {
			t.Errorf("%s: changing is %v", c.name, before.Changing)
		}
	}
}

func TestBridgeHasItsLaterAddress(t *testing.T) {
	scan := func(mac string) []*facts.Namespace {
		return []*facts.Namespace{{Inode: 1, Links: []facts.Link{{Index: 2, Kind: "bridge", MAC: mac}}}}
	}
	first := scan("02:00:00:00:00:02")
	markChanging(first, scan("02:00:00:00:00:01"))
	if got := first[0].Links[0].MAC; got != "02:00:00:00:00:01" {
		t.Errorf("it has %s", got)
	}
}

func TestNamespacesWithoutInodesAreNotMixedUp(t *testing.T) {
	scan := func() []*facts.Namespace {
		return []*facts.Namespace{
			{Role: facts.Overlay, Name: "with VNI 4097", Links: []facts.Link{{Index: 2, MTU: 1450, VXLAN: new(facts.VXLAN)}}},
			{Role: facts.Overlay, Name: "with VNI 4098", Links: []facts.Link{{Index: 3, MTU: 1450, VXLAN: new(facts.VXLAN)}}},
		}
	}
	first := scan()
	markChanging(first, scan())
	for _, n := range first {
		if n.Changing {
			t.Errorf("the overlay %s counts as changing", n.Name)
		}
	}
}
