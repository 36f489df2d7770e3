//go:build e2e

package interop

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// isolate gives each network one policy that allows nothing: for the ingress of its servers, or for the egress of its client.
func (w *isolationLab) isolate(t *testing.T, d policy.Direction) {
	role := map[policy.Direction]string{policy.Ingress: "server", policy.Egress: "client"}[d]
	for _, n := range w.networks {
		if n.kind != "routed" {
			w.here.applyPolicies(fmt.Sprintf("{network: %s, policies: [{name: closed, select: role=%s, %v: []}]}", n.name, role, d))
		}
	}
	closed := policy.Policy{Name: "closed", Selector: policy.Selector{Labels: []policy.Requirement{{Key: "role", Values: []string{role}}}}}
	closed.Isolates[d] = true
	w.setPodPolicies(t, closed)
}

func (w *isolationLab) removePolicies(t *testing.T) {
	for _, n := range w.networks {
		if n.kind != "routed" {
			w.here.sh("policy remove %s closed", n.name)
		}
	}
	w.setPodPolicies(t)
}

// setPodPolicies does for the routed networks what the agent does on Kubernetes.
func (w *isolationLab) setPodPolicies(t *testing.T, policies ...policy.Policy) {
	for _, m := range []*member{w.here, w.there} {
		world := policy.World{Policies: policies}
		for _, n := range w.networks {
			for i, s := range []*station{n.client, n.near, n.far} {
				if n.kind == "routed" {
					world.Subjects = append(world.Subjects, policy.Subject{
						ID: fmt.Sprint(n.name, "-", i), Addresses: s.addresses[:], Local: (s == n.far) == (m == w.there),
						Labels: policy.Labels{"role": map[bool]string{true: "client", false: "server"}[s == n.client]},
					})
				}
			}
		}
		b, err := json.Marshal(world)
		linktest.Must(t, err)
		linktest.Must(t, os.WriteFile(filepath.Join(filepath.Dir(m.socket), "pod-policy-1.json"), b, 0o600))
		ask(t, m.socket, func(c *api.Client) (*overlaydv1.ReloadPodPoliciesResponse, error) {
			return c.ReloadPodPolicies(within(t), &overlaydv1.ReloadPodPoliciesRequest{})
		})
	}
}

// probesWithPolicy returns the probes for the cells that are open without a policy, with the results of the table's column for d.
func (w *isolationLab) probesWithPolicy(t *testing.T, d policy.Direction) (out []*attempt) {
	for _, row := range isolationTable(t) {
		for _, n := range w.networks {
			if row.cells[n.kind] != "yes" {
				continue
			}
			for _, p := range w.probes(t, n, row.from, row.to, true) {
				switch row.policy[d] {
				case "same":
				case "no", "filtered":
					p.passes = false
				case "own pods":
					p.passes = n.kind == "routed" && !slices.Contains(n.far.addresses[:], p.to.Addr())
				default:
					t.Fatalf("the table has %q for %s to %s", row.policy[d], row.from, row.to)
				}
				if i := slices.IndexFunc(w.networks, func(o *isolatedNetwork) bool { return o != n && o.client == p.from }); i >= 0 {
					p.from = w.networks[i].near // that network's client has a policy of its own
				}
				out = append(out, p)
			}
		}
	}
	return out
}
