package netpol

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
)

// clusterOf returns the view of a node, with the namespace shop.
func clusterOf(node string, pods ...*Pod) *Cluster {
	c := NewCluster(node, policy.NewState(new(policy.World)))
	c.SetNamespace("shop", namespace(policy.Labels{"team": "a"}))
	for _, p := range pods {
		c.SetPod(p.Namespace, p.Name, p)
	}
	return c
}

func namespace(labels policy.Labels) *corev1.Namespace {
	n := new(corev1.Namespace)
	n.Labels = labels
	return n
}

func announcing(value string) *corev1.Node {
	n := &corev1.Node{Spec: corev1.NodeSpec{PodCIDRs: []string{"10.244.0.0/25"}}}
	n.Annotations = map[string]string{ClaimsAnnotation: value}
	return n
}

// settle applies the change, and returns the owners of the addresses.
func (c *Cluster) settle(h Host) string {
	if h.Leased == nil {
		h.Leased = func(netip.Addr) bool { return false }
	}
	c.state.Apply(c.Change(h))
	return owners(c.state.World().Subjects)
}

func TestAnnouncedClaims(t *testing.T) {
	const claim = `{"a":{"ips":["10.244.0.2"]}}`
	for _, c := range []struct {
		name, node, value string
		pod               *Pod
		want              string
	}{
		{"a starting pod", "here", claim, pod("a", 1), "a=2"},
		{"a pod of another node", "third", claim, pod("a", 1), ""},
		{"a deleted pod", "here", claim, pod("b", 1, 2), "b=2"},
		{"a later status", "here", claim, pod("a", 1, 3), "a=3"},
		{"a new sandbox", "here", `{"a":{"ips":["10.244.0.2"],"replaces":["10.244.0.3"]}}`, pod("a", 1, 3), "a=2"},
		{"outside the podCIDR", "here", `{"a":{"ips":["10.244.0.200"]}}`, pod("a", 1), ""},
		{"no address", "here", `{"a":{"replaces":["10.244.0.3"]}}`, pod("a", 1, 3), "a=3"},
		{"damaged", "here", `{"a":`, pod("a", 1, 3), "a=3"},
	} {
		cluster := clusterOf("there", c.pod)
		cluster.settle(Host{})
		cluster.SetNode(c.node, announcing(c.value))
		if got := cluster.settle(Host{}); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestSharedNodeHasOnlyLeasedPods(t *testing.T) {
	c := clusterOf("here", pod("ours", 1, 2), pod("theirs", 1, 3))
	for _, shared := range []bool{false, true, false} {
		c.settle(Host{Shared: shared, Leased: func(a netip.Addr) bool { return a == ips(2)[0] }})
		if c.state.Local["ours"] == nil || (c.state.Local["theirs"] == nil) != shared {
			t.Errorf("shared %v: the local pods are %v", shared, c.state.Local)
		}
	}
}

// A Cluster that follows changes agrees with a new one that gets all objects.
func TestChangesEqualAFreshStart(t *testing.T) {
	for seed := range uint64(30) {
		r := rand.New(rand.NewPCG(seed, 0))
		pods, namespaces, nodes := map[[2]string]*Pod{}, map[string]*corev1.Namespace{}, map[string]*corev1.Node{}
		leases := map[netip.Addr]bool{}
		host := Host{Claims: Claims{}, Leased: func(a netip.Addr) bool { return leases[a] }}
		c := NewCluster("n0", policy.NewState(new(policy.World)))
		address := func() []netip.Addr { return ips(byte(r.IntN(6)), byte(10+r.IntN(6))) }
		for step := range 500 {
			group, name, node := fmt.Sprint("g", r.IntN(2)), fmt.Sprint("p", r.IntN(3)), fmt.Sprint("n", r.IntN(2))
			key, uid := [2]string{group, name}, fmt.Sprint(group, name, node)
			switch r.IntN(10) {
			case 0:
				namespaces[group] = []*corev1.Namespace{nil, namespace(nil), namespace(policytest.Labels(r))}[r.IntN(3)]
				c.SetNamespace(group, namespaces[group])
			case 1, 2:
				nodes[node] = []*corev1.Node{nil, announcing(Claims{uid: {Addresses: address()}}.Annotation())}[min(r.IntN(4), 1)]
				c.SetNode(node, nodes[node])
			case 3:
				host.Claims.Add(uid, address(), nil)
			case 4:
				host.Shared = r.IntN(4) == 0
				for _, a := range address() {
					leases[a] = r.IntN(3) > 0
				}
			case 5:
				delete(pods, key)
				c.SetPod(group, name, nil)
			default:
				p := pod(name, r.Int64N(3))
				p.Namespace, p.UID, p.Node, p.Labels = group, types.UID(uid), node, policytest.Labels(r)
				p.Addresses, p.Inactive = address()[:r.IntN(3)], r.IntN(8) == 0
				pods[key] = p
				c.SetPod(group, name, p)
			}
			if r.IntN(3) == 0 {
				continue
			}
			fresh := NewCluster("n0", policy.NewState(c.state.World()))
			for name, n := range nodes {
				fresh.SetNode(name, n)
			}
			for name, n := range namespaces {
				fresh.SetNamespace(name, n)
			}
			for _, p := range pods {
				fresh.SetPod(p.Namespace, p.Name, p)
			}
			want := fresh.settle(Host{maps.Clone(host.Claims), host.Leased, host.Shared})
			got := c.settle(host)
			if !reflect.DeepEqual(c.state, fresh.state) {
				t.Fatalf("seed %d, step %d: got %s, want %s", seed, step, got, want)
			}
			w := c.state.World()
			for _, s := range w.Subjects {
				for _, a := range s.Addresses {
					if w.At(a).ID != s.ID {
						t.Fatalf("seed %d, step %d: %v has two owners: %s", seed, step, a, got)
					}
				}
			}
		}
	}
}
