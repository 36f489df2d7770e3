package advertise

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// zone is a Resolver. It has the addresses of each name, with spaces between them.
type zone map[string]string

func (z zone) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	if z[host] == "" {
		return nil, errFake
	}
	return list(z[host]), nil
}

func TestExpand(t *testing.T) {
	z := zone{
		"home": "2001:db8::1 ::ffff:203.0.113.1 127.0.1.1 fe80::1", "own": "127.0.1.1", "again": "203.0.113.1",
		"many": "192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4 192.0.2.5",
	}
	for advertise, want := range map[string]string{
		"192.0.2.1":        "[192.0.2.1] [] []",
		"192.0.2.1 home":   "[192.0.2.1 203.0.113.1 2001:db8::1] [home] [203.0.113.1 2001:db8::1]",
		"home 203.0.113.1": "[2001:db8::1 203.0.113.1] [home] [2001:db8::1]",
		"home again":       "[203.0.113.1 2001:db8::1] [home again] [203.0.113.1 2001:db8::1]",
		"unknown":          "the name unknown cannot be resolved",
		"own":              "/etc/hosts",
		"many":             "has 5 addresses",
	} {
		e, err := Expand(t.Context(), z, strings.Fields(advertise))
		if got := fmt.Sprint(e.Addresses, e.Names, e.Resolved, err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", advertise, got, want)
		}
	}
}

// The router forwards IPv4 and routes IPv6, so the name has one address of the host and one of the router.
func TestNameOfADualStackHome(t *testing.T) {
	h := routed{has: []string{"192.0.2.10", "2001:db8::10"}, routes: map[string]string{"0.0.0.0/0": "192.0.2.10", "::/0": "2001:db8::10"}}
	e, err := Expand(t.Context(), zone{"home": "203.0.113.1 2001:db8::10"}, []string{"home"})
	if err != nil {
		t.Fatal(err)
	}
	got, choice, err := Candidates(h, e.Addresses, nil, e.Resolved...)
	if want := "[192.0.2.10 2001:db8::10 203.0.113.1]"; err != nil || fmt.Sprint(got) != want {
		t.Fatalf("the addresses are %v, want %s (%v)", got, want, err)
	}
	if later, err := wanted(h, choice, got, nil); err != nil || !slices.Equal(later, got) {
		t.Errorf("they change to %v (%v)", later, err)
	}
}

// namedMember is a fakeMember whose choice can change.
type namedMember struct{ *fakeMember }

func (namedMember) Self() (node, cluster string) { return self, "" }
func (namedMember) Tables() *state.Replica       { return state.NewReplica() }

func (m namedMember) SetChoice(c controlplane.Choice) error {
	m.choice = c
	return nil
}

func TestAddressesFollowTheName(t *testing.T) {
	type step struct{ has, resolves, want string }
	for name, c := range map[string]struct {
		advertise, resolves, known string
		steps                      []step
	}{
		"behind forwarded ports": {"home", "203.0.113.1", "192.0.2.10 203.0.113.1", []step{
			{"192.0.2.10", "203.0.113.2", "192.0.2.10 203.0.113.2"},
			{"192.0.2.10", "", ""}, // DNS is down
			{"192.0.2.10", "2001:db8::2 203.0.113.2", "192.0.2.10 203.0.113.2 2001:db8::2"},
			{"192.0.2.10", "203.0.113.2 2001:db8::2", ""}, // only the order changes
			{"192.0.2.11", "", "192.0.2.11 203.0.113.2 2001:db8::2"},
		}},
		"beside an address": {"192.0.2.10 home", "203.0.113.1 2001:db8::1", "192.0.2.10 203.0.113.1 2001:db8::1", []step{
			{"192.0.2.10", "203.0.113.1", "192.0.2.10 203.0.113.1"},
			{"192.0.2.10", "203.0.113.2", "192.0.2.10 203.0.113.2"},
		}},
		"on the host itself": {"home", "192.0.2.10", "192.0.2.10", []step{
			{"192.0.2.11", "192.0.2.10", ""}, // DNS lags
			{"192.0.2.11", "192.0.2.11", "192.0.2.11"},
			{"192.0.2.11", "203.0.113.1", "192.0.2.11 203.0.113.1"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			z, r := zone{"home": c.resolves}, newReaddressed(t, "192.0.2.10", "", true)
			e, err := Expand(t.Context(), z, strings.Fields(c.advertise))
			if err != nil {
				t.Fatal(err)
			}
			_, choice, err := Candidates(r.h, e.Addresses, nil, e.Resolved...)
			if err != nil {
				t.Fatal(err)
			}
			r.m.choice = choice
			r.m.choice.Names = e.Names
			r.tell(strings.Fields(c.known)...)
			r.proposes(3)
			log := slog.New(slog.DiscardHandler)
			n := &names{cp: namedMember{r.m}, resolver: z, host: r.h, health: health.New(log), log: log, changed: r.a.renamed}
			for _, s := range c.steps {
				r.h.has, r.h.routes, z["home"] = []string{s.has}, map[string]string{"0.0.0.0/0": s.has}, s.resolves
				if err := n.resolve(t.Context()); (err != nil) != (s.resolves == "") {
					t.Errorf("%+v: %v", s, err)
				}
				if s.want != "" {
					r.proposes(2, s.want)
					r.tell(strings.Fields(s.want)...)
				}
				r.proposes(3)
			}
			if strings.Contains(r.log.String(), "WARN") {
				t.Errorf("the log has %s", r.log.String())
			}
		})
	}
}

func TestNameUpdate(t *testing.T) {
	const manager, worker = statev1.Role_ROLE_MANAGER, statev1.Role_ROLE_WORKER
	for _, c := range []struct {
		role           statev1.Role
		stored, chosen string
		rules          uint32
		want           string
	}{
		{manager, "", "a b", 4, "set a"},
		{manager, "a", "a", 8, "keep"},
		{manager, "a", "", 8, "set "},
		{manager, "", "", 4, "keep"},
		{worker, "", "a", 7, "keep"},
		{worker, "", "a", 8, "set a"},
	} {
		got := "keep"
		choice := controlplane.Choice{Names: strings.Fields(c.chosen)}
		if name := NameUpdate(&statev1.Node{Role: c.role, DnsName: c.stored}, choice, c.rules); name != nil {
			got = "set " + *name
		}
		if got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
