package controlplane

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// TestWorkerRights checks what docs/security.md says a worker can and cannot change. The commands go straight to the
// manager, past the checks of the worker's own daemon.
func TestWorkerRights(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w := s.host(), s.host()
		w.join("w", a.init("a").Worker, a)
		send := func(c *statev1.Command) (res *statev1.Result, err error) {
			err = w.member.Load().peers.AnyManager(limit)(w.ctx(), func(ctx context.Context, p peer.Conn) error {
				r, err := p.Propose(ctx, &peerv1.ProposeRequest{Command: c})
				res = r.GetResult()
				return err
			})
			return res, err
		}
		can := func(c *statev1.Command) *statev1.Result {
			t.Helper()
			return w.propose(c)
		}
		create := network("vault", 0)
		create.GetCreateNetwork().Encrypted = true
		vault := can(create).Network.Id
		add := func(e *statev1.AddEndpoint) *statev1.Command {
			e.Network = vault
			return &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: e}}
		}
		removeNetwork := func(id string) *statev1.Command {
			return &statev1.Command{Kind: &statev1.Command_RemoveNetwork{RemoveNetwork: &statev1.RemoveNetwork{Id: id}}}
		}
		db := a.propose(add(&statev1.AddEndpoint{Node: a.id(), Name: "db", Aliases: []string{"sql"}, AllowAddresses: []string{"10.42.0.200/32"}})).Endpoint

		can(add(&statev1.AddEndpoint{Node: w.id(), Aliases: []string{"sql"}, AllowAddresses: []string{"10.42.0.200/32"}, Router: true}))
		can(&statev1.Command{Kind: &statev1.Command_UpdateNetwork{UpdateNetwork: &statev1.UpdateNetwork{Id: vault, WayOut: new(true)}}})
		can(removeNetwork(a.propose(network("empty", 1)).Network.Id))

		for name, c := range map[string]*statev1.Command{
			"add an endpoint elsewhere": add(&statev1.AddEndpoint{Node: a.id()}),
			"remove another's endpoint": {Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: db.Id}}},
			"change another's endpoint": {Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: &statev1.UpdateEndpoint{Id: db.Id, Router: new(true)}}},
			"move an endpoint":          {Kind: &statev1.Command_MoveEndpoint{MoveEndpoint: &statev1.MoveEndpoint{Id: db.Id, Node: w.id()}}},
			"promote itself":            update(&statev1.UpdateNode{Id: w.id(), Role: boss}),
			"readdress another node":    update(&statev1.UpdateNode{Id: a.id(), Addresses: []string{"192.0.2.9"}}),
			"remove another node":       remove(a.id(), true),
			"add a node":                {Kind: &statev1.Command_AddNode{AddNode: &statev1.AddNode{Node: &statev1.Node{Name: "x"}}}},
			"set secrets":               {Kind: &statev1.Command_SetSecrets{SetSecrets: &statev1.SetSecrets{Secrets: &statev1.Secrets{}}}},
		} {
			if _, err := send(c); connect.CodeOf(err) != connect.CodePermissionDenied {
				t.Errorf("%s: %v", name, err)
			}
		}
		for name, c := range map[string]*statev1.Command{
			"take another's address":        add(&statev1.AddEndpoint{Node: w.id(), Ips: db.Ips}),
			"take another's MAC":            add(&statev1.AddEndpoint{Node: w.id(), Mac: db.Mac}),
			"be allowed another's address":  add(&statev1.AddEndpoint{Node: w.id(), AllowAddresses: []string{db.Ips[0] + "/32"}}),
			"be allowed another's MAC":      add(&statev1.AddEndpoint{Node: w.id(), AllowMacs: [][]byte{db.Mac}}),
			"remove a network that is used": removeNetwork(vault),
		} {
			if res, err := send(c); err != nil || res.Error == nil || res.Error.Kind == statev1.Error_KIND_INVALID {
				t.Errorf("%s: want a refusal, got %v, %v", name, res, err)
			}
		}
	})
}
