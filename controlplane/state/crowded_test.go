package state

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// crowded applies seeded commands to a cluster of some version. Most of their subnets and addresses overlap. The snapshot includes
// the result of each command.
//
// testdata/crowded-4.snapshot is the snapshot of crowded(t, 4, 1), with this file copied into release be8732c.
func crowded(t *testing.T, version uint32, seed uint64) *world {
	w, r := newWorld(t), rand.New(rand.NewPCG(seed, 0))
	w.doBy(version, &statev1.RaiseRules{Version: version, Nodes: w.Index()})
	for i := range 150 {
		a := netip.AddrFrom4([4]byte{10, 0, byte(r.IntN(32)), byte(r.IntN(256))})
		create := &statev1.CreateNetwork{Name: fmt.Sprint("n", i), Subnets: []string{netip.PrefixFrom(a, 20+r.IntN(7)).Masked().String()}}
		var kind proto.Message = create
		switch all, step := w.Networks(), r.IntN(10); {
		case step < 4:
			create.Docker = &statev1.DockerNetwork{Id: fmt.Sprint("d", r.IntN(40)), Name: create.Name, Swarm: "s"}
		case step == 4:
			create.Subnets = nil
		case step == 5:
			kind = &statev1.UpdateNode{Id: id(2), Addresses: []string{a.String()}}
		case step < 8 && len(all) > 0:
			kind = &statev1.RemoveNetwork{Id: all[r.IntN(len(all))].Id}
		}
		c := withKind(kind)
		c.Version, c.Time, c.Seed, c.RequestId = 4, at(i), make([]byte, seedLen), fmt.Sprint(i)
		w.apply(wire(c))
	}
	return w
}
