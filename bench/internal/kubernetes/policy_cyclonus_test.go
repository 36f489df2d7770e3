//go:build soak

package kubernetes

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

var cyclonusFolder = built("TestKubernetesCyclonus", `go build -C bench/internal/kubernetes/testdata/cyclonus -buildvcs=false -o "$0/cyclonus"`)

// TestKubernetesCyclonus compares real packets and the evaluator with the matcher of cyclonus.
func TestKubernetesCyclonus(t *testing.T) {
	c := newCluster(t, proxyModes()...)
	o := startOracle(t)
	var g *grid
	c.step("install", func(t *testing.T) { c.install3(t, manifest); g = c.grid(t) })
	c.step("evaluator", func(t *testing.T) { o.random(t, g, 1000) })
	for family, name := range []string{"IPv4", "IPv6"} {
		var cases []struct {
			Description string
			Tags        map[string]bool
			Steps       []struct{ Actions []action }
		}
		linktest.Must(t, json.Unmarshal([]byte(sh(t, "%s/cyclonus %v", cyclonusFolder(), g.member("zc").ips[family])), &cases))
		for i, x := range cases {
			if family == 1 && !x.Tags["peer-ipblock"] { // only these depend on the address
				continue
			}
			t.Run(fmt.Sprintf("%s %d %.60s", name, i, x.Description), func(t *testing.T) {
				policies := map[string]*networkingv1.NetworkPolicy{}
				g.only(t)
				for _, step := range x.Steps {
					check := g.now
					for _, a := range step.Actions {
						if a.do(t, g, policies); a.CreatePolicy == nil && a.DeletePolicy == nil {
							check = g.eventually
						}
					}
					g.inForce(t, g.sorted()...)
					allowed := o.ask(t, g.world(), slices.Collect(maps.Values(policies)), g.flows())
					check(t, func(f flow) bool { return !allowed[f.Connection] })
				}
				for _, m := range slices.Clone(g.members) {
					if !m.among("xa xb xc ya yb yc za zb zc") {
						g.leave(t, m)
					} else if len(x.Steps) > 1 {
						g.labelPod(t, m, policy.Labels{"pod": m.name[1:]})
						g.labelNamespace(t, m.namespace, policy.Labels{"ns": m.namespace})
					}
				}
			})
		}
	}
}

// action is a change in a test case of cyclonus.
type action struct {
	CreatePolicy, UpdatePolicy                           *struct{ Policy *networkingv1.NetworkPolicy }
	DeletePolicy, CreatePod, SetPodLabels, DeletePod     *object
	CreateNamespace, SetNamespaceLabels, DeleteNamespace *object
}

type object struct {
	Namespace, Name, Pod string
	Labels               policy.Labels
}

func (a *action) do(t *testing.T, g *grid, policies map[string]*networkingv1.NetworkPolicy) {
	put := func(p *networkingv1.NetworkPolicy) {
		policies[p.Namespace+"/"+p.Name] = p
		g.put(t, p.Namespace+"/"+p.Name, asJSON(t, p.Spec))
	}
	switch {
	case a.CreatePolicy != nil:
		put(a.CreatePolicy.Policy)
	case a.UpdatePolicy != nil:
		put(a.UpdatePolicy.Policy)
	case a.DeletePolicy != nil:
		key := a.DeletePolicy.Namespace + "/" + a.DeletePolicy.Name
		delete(policies, key)
		g.delete(t, key)
	case a.CreatePod != nil:
		g.join(t, g.createPod(t, a.CreatePod.Namespace, a.CreatePod.Pod, a.CreatePod.Labels, g.nodes[1+len(g.members)%3]))
	case a.SetPodLabels != nil:
		g.labelPod(t, g.member(a.SetPodLabels.Namespace+a.SetPodLabels.Pod), a.SetPodLabels.Labels)
	case a.DeletePod != nil:
		g.leave(t, g.member(a.DeletePod.Namespace+a.DeletePod.Pod))
	case a.CreateNamespace != nil:
		g.createNamespace(t, a.CreateNamespace.Namespace, a.CreateNamespace.Labels)
	case a.SetNamespaceLabels != nil:
		g.labelNamespace(t, a.SetNamespaceLabels.Namespace, a.SetNamespaceLabels.Labels)
	case a.DeleteNamespace != nil:
		g.must(t, http.MethodDelete, "api/v1/namespaces/"+a.DeleteNamespace.Namespace, nil)
		g.members = slices.DeleteFunc(g.members, func(m *member) bool { return m.namespace == a.DeleteNamespace.Namespace })
	default:
		t.Fatal("cyclonus has an unknown action")
	}
}

// oracle is the program in testdata/cyclonus.
type oracle struct {
	questions *json.Encoder
	answers   *json.Decoder
}

func startOracle(t *testing.T) *oracle {
	cmd := exec.Command(cyclonusFolder() + "/cyclonus")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	out, failed := cmd.StdoutPipe()
	linktest.Must(t, err, failed, cmd.Start())
	t.Cleanup(func() { linktest.Must(t, in.Close(), cmd.Wait()) })
	return &oracle{json.NewEncoder(in), json.NewDecoder(out)}
}

// ask returns the verdicts of cyclonus. It takes only the subjects and the groups from w.
func (o *oracle) ask(t *testing.T, w *policy.World, policies []*networkingv1.NetworkPolicy, flows []flow) map[policy.Connection]bool {
	type packet struct {
		From, To, ResolvedPort int
		Protocol               corev1.Protocol
		PortNames              []string
	}
	var peers []any
	var packets []packet
	index := map[netip.Addr]int{}
	for _, s := range w.Subjects {
		for _, a := range s.Addresses {
			index[a] = len(peers)
			peers = append(peers, map[string]any{"IP": a, "Internal": map[string]any{"Namespace": s.Group, "NamespaceLabels": w.Groups[s.Group], "PodLabels": s.Labels}})
		}
	}
	for _, f := range flows {
		p := packet{From: index[f.Src], To: index[f.Dst], ResolvedPort: int(f.Port), Protocol: protocolName(f.Protocol)}
		for _, named := range w.At(f.Dst).Ports {
			if named.Protocol == f.Protocol && named.Number == f.Port {
				p.PortNames = append(p.PortNames, named.Name)
			}
		}
		packets = append(packets, p)
	}
	var verdicts []bool
	linktest.Must(t, o.questions.Encode(map[string]any{"Policies": policies, "Peers": peers, "Packets": packets}), o.answers.Decode(&verdicts))
	allowed := map[policy.Connection]bool{}
	for i, f := range flows {
		allowed[f.Connection] = verdicts[i]
	}
	return allowed
}

// random compares the evaluator with cyclonus, which has two known differences. It filters what a pod sends to itself. And its NotIn
// does not select an object that lacks the label, so NotIn tests a copy of the label here, which every object has.
func (o *oracle) random(t *testing.T, g *grid, rounds int) {
	r, denied := seeded(t), 0
	flows := slices.DeleteFunc(g.flows(), func(f flow) bool { return f.src == f.dst })
	const copied = "copy-of-"
	labels := func() policy.Labels {
		l := policytest.Labels(r)
		l[copied+"app"], l[copied+"tier"] = l["app"], l["tier"]
		return l
	}
	useCopies := func(s *policy.Selector) {
		for i := 0; s != nil && i < len(s.Labels); i++ {
			if x := &s.Labels[i]; x.Not && len(x.Values) > 0 {
				x.Key = copied + x.Key
			}
		}
	}
	for round := range rounds {
		w := g.world()
		w.Groups = map[string]policy.Labels{"x": labels(), "y": labels(), "z": labels()}
		for i := range w.Subjects {
			w.Subjects[i].Labels, w.Subjects[i].Ports = labels(), policytest.NamedPorts(r)
		}
		w.Policies = policytest.Policies(r, w.Subjects, 1+r.IntN(8))
		var copies []policy.Policy
		var policies []*networkingv1.NetworkPolicy
		linktest.Must(t, json.Unmarshal([]byte(asJSON(t, w.Policies)), &copies))
		for _, p := range copies {
			useCopies(&p.Selector)
			for _, rule := range slices.Concat(p.Rules[:]...) {
				for i := range rule.Peers {
					useCopies(&rule.Peers[i].Subjects)
					useCopies(rule.Peers[i].Groups)
				}
			}
			policies = append(policies, networkPolicy(&p))
		}
		for p, allowed := range o.ask(t, w, policies, flows) {
			if w.Allows(p) != allowed {
				t.Errorf("round %d: cyclonus says allowed=%v for %+v in %s", round, allowed, p, asJSON(t, w))
				break
			} else if !allowed {
				denied++
			}
		}
	}
	t.Logf("%d of %d packets are denied", denied, rounds*len(flows))
}
