package manager

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/state"
)

func TestNextKeys(t *testing.T) {
	k1, k2, k3 := NewGossipKey(), NewGossipKey(), NewGossipKey()
	type keys = [][]byte
	for name, x := range map[string]struct {
		keys, before keys
		age          time.Duration
		want         keys // nil = none is due
	}{
		"young":              {keys{k1}, nil, keyAge - 1, nil},
		"new, too early":     {keys{k1, k2}, keys{k1}, keyStep - 1, nil},
		"new":                {keys{k1, k2}, keys{k1}, keyStep, keys{k2, k1}},
		"old":                {keys{k2, k1}, keys{k1, k2}, keyStep, keys{k2}},
		"of another leader":  {keys{k1, k2}, nil, keyStep, keys{k1}},
		"of an earlier life": {keys{k3, k1}, keys{k1}, keyStep, keys{k3}},
	} {
		if got := nextKeys(x.keys, x.before, x.age); fmt.Sprint(got) != fmt.Sprint(x.want) {
			t.Errorf("%s: %x, want %x", name, got, x.want)
		}
	}
	got := nextKeys(keys{k1}, nil, keyAge)
	if len(got) != 2 || string(got[0]) != string(k1) || string(got[1]) == string(k1) || len(got[1]) != KeyLen {
		t.Errorf("a new key: %x", got)
	}
}

// A lease expires even if the clock was set back after it was issued.
func TestLeaseOfAClockThatWasAhead(t *testing.T) {
	s := &Server{Store: state.NewStore()}
	index := uint64(0)
	apply := func(c *statev1.Command) *statev1.Result {
		t.Helper()
		Complete(c)
		b, err := proto.Marshal(c)
		if err != nil {
			t.Fatal(err)
		}
		index++
		r, _, err := s.Store.Apply(index, b)
		if err != nil || r.Error != nil {
			t.Fatal(err, r.GetError())
		}
		return r
	}
	node := &statev1.Node{Id: identity.NewID(), Name: "a", Role: statev1.Role_ROLE_MANAGER, Addresses: []string{"192.0.2.1"}, ControlPort: 1, GossipPort: 2, VxlanPort: 3, PublicKey: []byte("a")}
	apply(&statev1.Command{Kind: &statev1.Command_Bootstrap{Bootstrap: &statev1.Bootstrap{ClusterId: identity.NewID(), Node: node, Secrets: &statev1.Secrets{
		CaCertificate: []byte("c"), CaKey: []byte("k"), WorkerToken: identity.NewSecret(), ManagerToken: identity.NewSecret(), GossipKeys: [][]byte{NewGossipKey()},
	}}}})
	blue := apply(&statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: &statev1.CreateNetwork{Name: "blue", Subnets: []string{"10.42.1.0/24"}}}}).Network
	now, then := time.Now(), time.Now().AddDate(1, 0, 0)
	r := apply(&statev1.Command{Time: timestamppb.New(then), Kind: &statev1.Command_AddEndpoint{AddEndpoint: &statev1.AddEndpoint{
		Network: blue.Id, Node: node.Id, LeaseEnd: timestamppb.New(then.Add(time.Minute)),
	}}})
	if ids := s.lateLeases(now); len(ids) > 0 {
		t.Errorf("it is collected before its host can confirm it: %v", ids)
	}
	if ids := s.lateLeases(now.Add(longLease)); !slices.Equal(ids, []string{r.Endpoint.Id}) {
		t.Errorf("collected %v, want %s", ids, r.Endpoint.Id)
	}
	if ids := s.lateLeases(then); len(ids) > 0 {
		t.Errorf("it is no late one by the clock of then: %v", ids)
	}
}
