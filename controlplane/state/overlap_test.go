package state

import (
	"bytes"
	"net/netip"
	"os"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func stack(name, subnet string) *statev1.CreateNetwork {
	return &statev1.CreateNetwork{Name: name, Subnets: []string{subnet}, ServiceAddresses: true, Docker: &statev1.DockerNetwork{Id: name, Name: name, Swarm: "s"}}
}

// At version 4 this code decides as be8732c does, down to the text of each refusal. That release's state then moves to version 5.
func TestVersion4OfThirdRelease(t *testing.T) {
	old, err := os.ReadFile("testdata/crowded-4.snapshot")
	if err != nil {
		t.Fatal(err)
	}
	w := crowded(t, 4, 1)
	if !slices.EqualFunc(partsOf(t, old), partsOf(t, snapshotOf(t, w.Snapshot())), func(a, b *statev1.Snapshot) bool { return proto.Equal(a, b) }) {
		t.Fatal("the same commands lead to another state than in be8732c")
	}
	if err := w.Restore(bytes.NewReader(old)); err != nil {
		t.Fatal(err)
	}
	w.raise()
	w.must4(stack("all", "10.0.0.0/16"))
	w.services(t)
}

func TestOverlapsOfSwarms(t *testing.T) {
	inside, again := testNode(3, statev1.Role_ROLE_WORKER), stack("shop", "10.0.1.0/24")
	inside.Addresses, again.Name = []string{"10.0.1.9"}, "shop-2"
	const never = 0
	for name, c := range map[string]struct {
		kind proto.Message
		from uint32 // the first version that accepts it
	}{
		"a free subnet":                {stack("x", "10.0.3.0/24"), 4},
		"the subnet of the nodes":      {stack("x", "192.0.2.0/24"), 5},
		"another network's subnet":     {stack("x", "10.0.2.0/24"), 5},
		"another Swarm's subnet":       {stack("x", "10.0.1.128/25"), 5},
		"a node joins inside":          {&statev1.AddNode{Node: inside}, 5},
		"a node moves inside":          {&statev1.UpdateNode{Id: id(2), Addresses: inside.Addresses}, 5},
		"a node in another network":    {&statev1.UpdateNode{Id: id(2), Addresses: []string{"10.0.2.9"}}, never},
		"overlayctl takes that subnet": {&statev1.CreateNetwork{Name: "x", Subnets: []string{"10.0.1.0/24"}}, never},
		"one Docker network twice":     {again, never},
		"no subnet":                    {stack("x", "?"), never},
		"no address":                   {&statev1.UpdateNode{Id: id(2), Addresses: []string{"?"}}, never},
	} {
		for _, version := range []uint32{4, 5} {
			w := newWorld(t)
			w.doBy(version, &statev1.RaiseRules{Version: version, Nodes: w.Index()})
			w.must4(stack("shop", "10.0.1.0/24"))
			w.network("blue", "10.0.2.0/24")
			if got := w.VersionFor(withKind(c.kind)); (got == 5) != (c.from == 5) {
				t.Errorf("%s: needs version %d", name, got)
			}
			if bad := w.doBy(version, c.kind).Error; (bad == nil) != (c.from != never && version >= c.from) {
				t.Errorf("%s at version %d: %v", name, version, bad)
			}
			w.services(t)
		}
	}
}

// Overlapping subnets reach replicas, and the allocator has the same free blocks as a plain search, also after a restore.
//
//test:norace
func TestCrowdedSubnets(t *testing.T) {
	for seed := range uint64(30) {
		w, restored := crowded(t, 5, seed), NewStore()
		w.services(t)
		if err := restored.Restore(bytes.NewReader(snapshotOf(t, w.Snapshot()))); err != nil {
			t.Fatal(err)
		}
		for n := range uint64(40) {
			used := slices.ContainsFunc(Addresses(w.Node(id(2))), block(n).Contains) ||
				slices.ContainsFunc(w.Networks(), func(x *statev1.Network) bool { return netip.MustParsePrefix(x.Subnets[0]).Overlaps(block(n)) })
			for _, s := range []*Store{w.Store, restored} {
				if free, _ := s.c.alloc.blocks.missing(n); (free != n) != used {
					t.Fatalf("seed %d: %v is used: %v, but the next free block is %d", seed, block(n), used, free)
				}
			}
		}
	}
}
