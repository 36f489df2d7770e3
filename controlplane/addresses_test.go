package controlplane

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

func balanced(name, swarm string, subnets ...string) *statev1.Command {
	create := &statev1.CreateNetwork{Name: name, Subnets: subnets, ServiceAddresses: true}
	if swarm != "" {
		create.Docker = &statev1.DockerNetwork{Id: name, Name: name, Swarm: swarm}
	}
	return &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: create}}
}

// A worker's container gets the address of a service, at cluster version 4.
func TestServiceYieldsToFixedAddress(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w := s.host(), s.hostOf(4)
		w.join("w", a.init("a").Worker, a)
		n := a.propose(balanced("blue", "", "10.42.0.0/24", "2001:db8:42::/64")).Network.Id
		add := func(e *statev1.AddEndpoint) *statev1.Command {
			e.Network, e.Node = n, w.id()
			return &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: e}}
		}
		web := func() []string {
			for _, e := range w.Tables().Endpoints(n, "") {
				if e.Service.GetName() == "web" {
					return e.Ips
				}
			}
			return nil
		}
		replica := w.propose(add(&statev1.AddEndpoint{Aliases: []string{"web"}})).Endpoint
		for family := range 2 {
			before := web()
			request := add(&statev1.AddEndpoint{Ips: before[family : family+1]})
			e := w.propose(request).Endpoint
			if now := web(); e.Ips[family] != before[family] || now[family] == before[family] || now[1-family] != before[1-family] {
				t.Errorf("the container has %v, and the service went from %v to %v", e.Ips, before, now)
			}
			if again := w.propose(request).Endpoint; !proto.Equal(e, again) {
				t.Errorf("a repeated request gets %v, and got %v", again, e)
			}
		}
		before := web()
		if _, err := w.Propose(w.ctx(), add(&statev1.AddEndpoint{Ips: []string{before[0], replica.Ips[1]}})); err == nil || !slices.Equal(web(), before) {
			t.Errorf("a request that cannot succeed: %v, and the service went from %v to %v", err, before, web())
		}
		floating := &statev1.UpdateEndpoint{Id: replica.Id, AllowAddresses: &statev1.Addresses{Prefixes: []string{before[0] + "/32"}}}
		if w.propose(&statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: floating}}); web()[0] == before[0] {
			t.Error("the service keeps a floating address")
		}

		n = a.propose(balanced("full", "", "10.43.0.0/30")).Network.Id
		w.propose(add(&statev1.AddEndpoint{Aliases: []string{"web"}}))
		if w.propose(add(&statev1.AddEndpoint{Ips: web()})); web() != nil {
			t.Errorf("the service has %v in a full subnet", web())
		}

		n = a.propose(balanced("stack", "s", "10.44.0.0/24")).Network.Id
		set := &statev1.SetService{Network: n, Service: &statev1.Service{Name: "web", Swarm: "s"}, Ips: []string{"10.44.0.2"}}
		a.propose(&statev1.Command{Kind: &statev1.Command_SetService{SetService: set}})
		if _, err := w.Propose(w.ctx(), add(&statev1.AddEndpoint{Ips: set.Ips})); !isKind(err, statev1.Error_KIND_EXISTS) {
			t.Errorf("a container asks for an address that the Swarm gave to a service: %v", err)
		}
	})
}

// The first overlap raises the version, but never past a member or a joining host of an earlier release.
func TestOverlapRaisesVersion(t *testing.T) {
	for _, cause := range []string{"network", "join", "move"} {
		t.Run(cause, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				a, w, late, old := s.host(), s.hostOf(4), s.host(), s.hostOf(4)
				token := a.init("a").Worker
				w.join("w", token, a)
				a.propose(balanced("shop", "s", "192.0.2.0/24"))
				inside := netip.MustParseAddr("192.0.2.9")
				join := func(h *host) error {
					_, err := h.Join(h.ctx(), token, []string{a.control()}, Options{Name: "late", Addresses: []netip.Addr{h.addr, inside}})
					return err
				}
				overlap := func() (err error) {
					switch cause {
					case "network":
						_, err = a.Propose(a.ctx(), balanced("blog", "t", "192.0.2.0/24"))
					case "move":
						_, err = a.Propose(a.ctx(), update(&statev1.UpdateNode{Id: a.id(), Addresses: []string{a.addr.String(), inside.String()}}))
					default:
						err = join(late)
					}
					return err
				}
				if err := overlap(); !strings.Contains(fmt.Sprint(err), "upgrade overlayd on w") {
					t.Fatalf("with a member of version 4: %v", err)
				}
				w.upgrade()
				if err := join(old); !isKind(err, statev1.Error_KIND_EXISTS) || a.Tables().Rules() != 4 {
					t.Fatalf("a host of version 4 joins from inside: %v; the version is %d", err, a.Tables().Rules())
				}
				var backup bytes.Buffer
				if err := a.Backup(a.ctx(), &backup); err != nil {
					t.Fatal(err)
				}
				a.until("the overlap", overlap)
				if err := w.Fresh(w.ctx()); err != nil || w.Tables().Rules() != 5 {
					t.Errorf("the worker has version %d: %v", w.Tables().Rules(), err)
				}
				nodes := len(w.Tables().Nodes())
				if _, err := a.Restore(a.ctx(), &backup, Options{}); err != nil || len(a.Tables().Nodes()) != nodes {
					t.Errorf("a backup of version 4 leaves %d of %d nodes: %v", len(a.Tables().Nodes()), nodes, err)
				}
			})
		})
	}
}

// A refused change leaves the version alone. The caller of an accepted one learns of the raise, also on a host that joins.
func TestOnlyAcceptedChangesRaiseVersion(t *testing.T) {
	for _, cause := range []string{"network", "join"} {
		t.Run(cause, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				a, late := s.host(), s.host()
				token := a.init("taken").Worker
				a.propose(balanced("taken", "s", "192.0.2.0/24"))
				ctx, raised := clusterversion.Listen(a.ctx())
				overlap := func(name string) (err error) {
					if cause == "join" {
						inside := Options{Name: name, Addresses: []netip.Addr{late.addr, netip.MustParseAddr("192.0.2.9")}}
						_, err = late.Join(ctx, token, []string{a.control()}, inside)
						return err
					}
					c := balanced("second", "t", "192.0.2.0/24")
					c.GetCreateNetwork().Name = name
					_, err = a.Propose(ctx, c)
					return err
				}
				if err := overlap("taken"); !isKind(err, statev1.Error_KIND_EXISTS) {
					t.Fatalf("a name that is taken: %v", err)
				}
				if err := a.Fresh(ctx); err != nil || a.Tables().Rules() != 4 || raised() != nil {
					t.Fatalf("after a refusal the version is %d, and the caller hears %v: %v", a.Tables().Rules(), raised(), err)
				}
				if err := overlap("free"); err != nil || raised() == nil || *raised() != (clusterversion.Raise{From: 4, To: 5}) {
					t.Errorf("the caller hears %v: %v", raised(), err)
				}
			})
		})
	}
}
