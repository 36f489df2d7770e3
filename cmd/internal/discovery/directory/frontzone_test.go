package directory

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/cmd/internal/discovery/liveness"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

const shopID = "00000000000000a1"

// shopFront returns the front of a container on the network shop_default, whose engine lists no container.
func shopFront(t *testing.T, origin *statev1.DockerNetwork) *front {
	shop := &statev1.Network{
		Id: shopID, Name: "shop-default", Vni: 42, Subnets: []string{"10.42.0.0/24", "fd00::/64"}, Gateways: []string{"", ""},
		Index: 1, Created: timestamppb.Now(), Docker: origin,
	}
	replica := state.NewReplica()
	deltas := []*statev1.Delta{{Index: 1, Rules: state.RulesVersion}, {Index: 1, Network: shop}}
	if _, err := replica.Apply(&statev1.Batch{ClusterId: shopID, Index: 1, Deltas: deltas}); err != nil {
		t.Fatal(err)
	}
	names := catalog.New(liveness.New(func() map[string]bool { return nil }))
	servers := New(replica, func(string) bool { return false }, names, 0, slog.New(slog.DiscardHandler))
	f := &front{servers: servers, local: inventory.New(dockerapi.Client{}, func() {})}
	f.spec.Store(&frontSpec{network: shopID, address: netip.MustParseAddr("10.42.0.9")})
	return f
}

// dockerContainer has the addresses 10.42.0.NUMBER and fd00::NUMBER.
func dockerContainer(number int, name string, services ...string) *statev1.Endpoint {
	return &statev1.Endpoint{
		Id: fmt.Sprint(number), Network: shopID, Ips: []string{fmt.Sprint("10.42.0.", number), fmt.Sprint("fd00::", number)},
		Aliases: append([]string{strings.ToLower(name)}, services...), Container: &statev1.Container{Name: name, Services: services},
	}
}

// Docker's server has answered with the containers of its own engine.
func TestMissingContainers(t *testing.T) {
	for _, swarm := range []string{"", "s"} {
		f := shopFront(t, &statev1.DockerNetwork{Id: "n", Name: "shop_default", Swarm: swarm, BridgeMode: swarm == ""})
		for _, e := range []*statev1.Endpoint{
			dockerContainer(2, "shop_web_1", "web"), dockerContainer(130, "shop_web_1", "web"), dockerContainer(131, "shop_web_2", "web"),
			dockerContainer(3, "db", "db"), dockerContainer(132, "db", "db"),
			dockerContainer(4, "cache"), dockerContainer(133, "cache"), dockerContainer(134, "other", "cache"),
		} {
			f.servers.catalog.Apply(catalog.Change{To: e})
		}
		for _, c := range []struct{ name, answer, want string }{
			{"web", "10.42.0.2", "[10.42.0.130 10.42.0.131]"},
			{"web.shop_default", "fd00::2", "[fd00::130 fd00::131]"},
			{"web", "10.42.0.5", "[10.42.0.2 10.42.0.130 10.42.0.131]"}, // the cluster has no names for it yet
			{"web", "172.18.0.2", "[]"},                                 // on a bridge of the engine
			{"shop_web_1", "10.42.0.2", "[]"},
			{"shop_web_1.shop_default", "10.42.0.2", "[10.42.0.130]"},
			{"db", "10.42.0.3", "[10.42.0.132]"},
			{"cache", "10.42.0.4", "[10.42.0.134]"},
			{"a-link", "10.42.0.2", "[]"},
		} {
			if swarm != "" {
				c.want = "[]"
			}
			_, missing := f.Correct(c.name, convert.Addrs([]string{c.answer}))
			slices.SortFunc(missing, netip.Addr.Compare)
			if got := fmt.Sprint(missing); got != c.want {
				t.Errorf("in the Swarm %q, the answer %s for %s lacks %s, want %s", swarm, c.answer, c.name, got, c.want)
			}
		}
	}
}

func TestReverseName(t *testing.T) {
	network := func(name string, bridgeMode bool) *statev1.Network {
		return &statev1.Network{Name: "shop-default", Docker: &statev1.DockerNetwork{Name: name, BridgeMode: bridgeMode}}
	}
	web, unusable := dockerContainer(2, "Shop_web_1"), &statev1.Endpoint{Container: &statev1.Container{Name: "a..b"}}
	for _, c := range []struct{ got, want string }{
		{reverseName(web, network("Shop_default", true)), "Shop_web_1.Shop_default"},
		{reverseName(web, network("shop_default", false)), "shop_web_1.shop-default"},
		{reverseName(web, network(strings.Repeat("x", 64), true)), "shop_web_1.shop-default"},
		{reverseName(unusable, network("shop_default", true)), ""},
		{reverseName(nil, network("shop_default", true)), ""},
	} {
		if c.got != c.want {
			t.Errorf("the name is %q, want %q", c.got, c.want)
		}
	}
}

// A lookup waits for the names of a starting container, and for nothing else.
func TestLookupAwaitsNames(t *testing.T) {
	const id, arrival = "0123456789ab", time.Second
	for _, c := range []struct {
		bridgeMode bool
		name       string
		found      bool
		took       time.Duration
	}{
		{true, "new", true, arrival},
		{true, "new.shop_default", true, arrival},
		{true, "missing", false, arrival},
		{true, "old", true, 0},
		{true, "www.example.org", false, 0},
		{false, id, true, arrival},
		{false, "ldap", false, 0},
	} {
		virtualtest.Run(t, func(t *testing.T) {
			f := shopFront(t, &statev1.DockerNetwork{Id: "n", Name: "shop_default", BridgeMode: c.bridgeMode})
			bare, named := &statev1.Endpoint{Id: "2", Network: shopID}, dockerContainer(2, "new")
			named.Aliases = append(named.Aliases, id)
			f.servers.catalog.Apply(catalog.Change{To: bare}, catalog.Change{To: dockerContainer(3, "old")})
			defer time.AfterFunc(arrival, func() { f.servers.catalog.Apply(catalog.Change{From: bare, To: named}) }).Stop()
			start := time.Now()
			_, found := f.Addresses(netip.Addr{}, c.name)
			if took := time.Since(start).Round(100 * time.Millisecond); found != c.found || took != c.took {
				t.Errorf("%+v: found is %v after %v", c, found, took)
			}
		})
	}
}

// A server looks up a client that has connected before the cluster has its names. A host's address never gets one.
func TestReverseLookupAwaitsNames(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		const arrival = time.Second
		f := shopFront(t, &statev1.DockerNetwork{Id: "n", Name: "shop_default", BridgeMode: true})
		replica := f.servers.replica
		apply := func(d *statev1.Delta) {
			d.Index = replica.Index() + 1
			if _, err := replica.Apply(&statev1.Batch{ClusterId: shopID, Previous: d.Index - 1, Index: d.Index, Deltas: []*statev1.Delta{d}}); err != nil {
				t.Error(err)
			}
		}
		node := &statev1.Node{
			Id: "00000000000000b1", Name: "h2", Role: statev1.Role_ROLE_MANAGER, Availability: statev1.Availability_AVAILABILITY_ACTIVE,
			Addresses: []string{"192.0.2.2"}, ControlPort: 1, GossipPort: 2, VxlanPort: 3, PublicKey: []byte("key"), Index: 2, Joined: timestamppb.Now(),
		}
		apply(&statev1.Delta{Node: node})
		store := func(number byte, e *statev1.Endpoint) {
			e.Id, e.Network, e.Node = fmt.Sprintf("%016x", number), shopID, node.Id
			e.Ips, e.Mac = dockerContainer(int(number), "").Ips, []byte{2, 0, 0, 0, 0, number}
			e.Generation, e.Index = 1, replica.Index()+1
			apply(&statev1.Delta{Endpoint: e})
			f.servers.catalog.Apply(catalog.Change{From: e, To: e})
		}
		store(254, &statev1.Endpoint{Host: true})
		store(130, new(statev1.Endpoint))
		time.AfterFunc(arrival, func() { store(130, dockerContainer(130, "shop_client_1")) })
		for _, c := range []struct {
			address, want string
			took          time.Duration
		}{{"10.42.0.254", "", 0}, {"10.42.0.1", "", 0}, {"10.42.0.130", "shop_client_1.shop_default", arrival}} {
			start := time.Now()
			name, _ := f.Name(netip.Addr{}, netip.MustParseAddr(c.address))
			if took := time.Since(start).Round(100 * time.Millisecond); name != c.want || took != c.took {
				t.Errorf("%+v: the name is %q after %v", c, name, took)
			}
		}
	})
}
