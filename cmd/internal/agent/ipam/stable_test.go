package ipam

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/agent/agenttest"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// contested is a Cluster in which a spare endpoint takes the address of each of the next requests, just before the managers see it.
type contested struct {
	Cluster
	losses int
}

func (c *contested) Propose(ctx context.Context, command *statev1.Command) (*statev1.Result, error) {
	add := command.GetAddEndpoint()
	if c.losses > 0 && len(add.GetIps()) > 0 {
		c.losses--
		spare := &statev1.AddEndpoint{Network: add.Network, Node: add.Node, Spare: true, Ips: add.Ips[:1], Mac: add.Mac}
		if _, err := c.Cluster.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: spare}}); err != nil {
			return nil, fmt.Errorf("the spare endpoint: %v", err) // no Refusal, so that the test fails
		}
	}
	return c.Cluster.Propose(ctx, command)
}

// A host reserves its spare endpoints while its first containers start, and both search from the same address.
func TestAddressIsStableAfterLostRaces(t *testing.T) {
	plane, stop := agenttest.NewPlane(t)
	defer stop()
	log := slog.New(slog.DiscardHandler)
	tracker := health.New(log)
	cluster := &contested{Cluster: plane}
	a := New(cluster, endpoint.NewTable(filepath.Join(t.TempDir(), "endpoints"), "", nil, tracker), tracker, log)

	for i, losses := range []int{0, 1, Spares, 100} {
		name := fmt.Sprint("shop", i)
		create := &statev1.CreateNetwork{
			Name: name, Subnets: []string{fmt.Sprintf("10.42.%d.0/24", i), fmt.Sprintf("fd00:42:%d::/64", i)},
			Docker: &statev1.DockerNetwork{Id: name, Name: name, BridgeMode: true},
		}
		created, err := plane.Propose(t.Context(), &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: create}})
		if err != nil {
			t.Fatal(err)
		}
		start := func() *statev1.Endpoint {
			e, _, err := a.Lease(t.Context(), Request{AddEndpoint: &statev1.AddEndpoint{Network: created.Network.Id}})
			if err != nil {
				t.Fatalf("after %d lost races: %v", losses, err)
			}
			return e
		}

		cluster.losses = losses
		first := start()
		if losses > Spares {
			continue // the managers have chosen, and the container starts all the same
		}
		if err := a.Delete(t.Context(), first.Id); err != nil {
			t.Fatal(err)
		}
		if second := start(); !slices.Equal(second.Ips, first.Ips) {
			t.Errorf("after %d lost races, a restart changes %v to %v", losses, first.Ips, second.Ips)
		}
	}
}

func TestWithIPv6(t *testing.T) {
	for subnet, want := range map[string]string{
		"fd00:1::/64":  "[10.42.0.130 fd00:1::8000:0:a2a:82]",
		"fd00:1::/61":  "[10.42.0.130 fd00:1:0:4::a2a:82]",
		"fd00:1::/95":  "[10.42.0.130 fd00:1::1:a2a:82]",
		"fd00:1::/96":  "[10.42.0.130]",
		"fd00:1::/120": "[10.42.0.130]",
	} {
		n := &statev1.Network{Subnets: []string{"10.42.0.0/24", subnet}}
		if got := fmt.Sprint(withIPv6(n, []string{"10.42.0.130"})); got != want {
			t.Errorf("%s: %s, want %s", subnet, got, want)
		}
		if got := withIPv6(n, nil); got != nil {
			t.Errorf("%s: without an IPv4 address it asks for %v", subnet, got)
		}
	}
}
