package directory

import (
	"log/slog"
	"net/netip"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/catalog"
	"github.com/overlayd/overlayd/cmd/internal/liveness"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Which unknown names get NXDOMAIN on a network named dev, after the container db has answered and gone.
func TestOwns(t *testing.T) {
	const id = "00000000000000a1"
	replica, client := state.NewReplica(), netip.MustParseAddr("10.42.0.9")
	dev := &statev1.Network{Id: id, Name: "dev", Vni: 42, Subnets: []string{"10.42.0.0/24"}, Gateways: []string{""}, Index: 1, Created: timestamppb.Now()}
	if _, err := replica.Apply(&statev1.Batch{ClusterId: id, Index: 1, Deltas: []*statev1.Delta{{Index: 1, Network: dev}}}); err != nil {
		t.Fatal(err)
	}
	for _, early := range []bool{false, true} {
		names := catalog.New(&liveness.Monitor{Gossip: func() map[string]bool { return nil }})
		z := zone{New(replica, func(string) bool { return early }, names, 0, slog.New(slog.DiscardHandler)), id}
		db := &statev1.Endpoint{Id: "e", Network: id, Ips: []string{"10.42.0.2"}, Aliases: []string{"db"}}
		names.Apply(catalog.Change{To: db})
		if _, found := z.Addresses(client, "db"); !found {
			t.Fatal("db is not found")
		}
		names.Apply(catalog.Change{From: db})
		for name, want := range map[string]bool{
			"shop.dev": !early, "tasks.shop.dev": !early, "db.dev": true, "pkg.go.dev": false, "shop.app": false, "shop": false,
		} {
			if got := z.Owns(client, name); got != want {
				t.Errorf("early is %v: it owns %s: %v, want %v", early, name, got, want)
			}
		}
	}
}

func TestIsTopLevel(t *testing.T) {
	for name, want := range map[string]bool{"dev": true, "App": true, "backend": false, "shop_default": false} {
		if isTopLevel(name) != want {
			t.Errorf("%s: want %v", name, want)
		}
	}
}
