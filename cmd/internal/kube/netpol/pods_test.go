//test:norace

package netpol

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/overlayd/overlayd/internal/policy"
)

func TestTrim(t *testing.T) {
	p := Trim(parse[corev1.Pod](t, `{metadata: {namespace: shop, name: db, uid: u, labels: {app: db}, annotations: {kubernetes.io/config.mirror: hash}},
 spec: {nodeName: n1, containers: [{name: a, ports: [{name: sql, containerPort: 5432}, {containerPort: 1}]}, {name: b, ports: [{name: dns, containerPort: 53, protocol: UDP}]}],
  initContainers: [{name: once, ports: [{name: ended, containerPort: 2}]}, {name: sidecar, restartPolicy: Always, ports: [{name: proxy, containerPort: 3}]}]},
 status: {podIPs: [{ip: 10.244.0.2}, {ip: 'fd00::2'}], conditions: [{type: PodReadyToStartContainers, status: 'True', lastTransitionTime: '2026-01-01T00:00:00Z'}]}}`))
	const want = "shop/db n1 map[app:db] [10.244.0.2 fd00::2] [{sql tcp 5432} {dns udp 53} {proxy tcp 3}] 2026"
	if got := fmt.Sprintln(p.Namespace+"/"+p.Name, p.Node, p.Labels, p.Addresses, p.Ports, p.Started.UTC().Year()); got != want+"\n" {
		t.Errorf("got %s", got)
	}
	for uid, want := range map[string]bool{"u": true, "hash": true, "": true, "successor": false} {
		if p.Is(uid) != want {
			t.Errorf("Is(%q) is not %v", uid, want)
		}
	}
	for text, inactive := range map[string]bool{
		"status: {phase: Pending}": false, "status: {phase: Running}": false, "metadata: {deletionTimestamp: '2026-01-01T00:00:00Z'}": false,
		"status: {phase: Succeeded}": true, "status: {phase: Failed}": true, "spec: {hostNetwork: true}": true,
	} {
		if p := Trim(parse[corev1.Pod](t, text)); p.Inactive != inactive || p.Is("") == inactive {
			t.Errorf("%s: got %+v", text, p)
		}
	}
}

func ips(last ...byte) (all []netip.Addr) {
	for _, b := range last {
		all = append(all, netip.AddrFrom4([4]byte{10, 244, 0, b}))
	}
	return all
}

// pod returns a pod of the node "here".
func pod(name string, started int64, addresses ...byte) *Pod {
	p := &Pod{Node: "here", Addresses: ips(addresses...), Started: time.Unix(started, 0)}
	p.Namespace, p.Name, p.UID = "shop", name, types.UID(name)
	return p
}

func owners(subjects []policy.Subject) string {
	var texts []string
	for _, s := range subjects {
		for _, a := range s.Addresses {
			texts = append(texts, fmt.Sprint(s.ID, "=", a.As4()[3]))
		}
	}
	slices.Sort(texts)
	return strings.Join(texts, " ")
}

func TestSubjects(t *testing.T) {
	finished := pod("done", 9, 2)
	finished.Inactive = true
	type admitted struct {
		*Pod
		address byte
	}
	for _, c := range []struct {
		name   string
		claims []admitted
		pods   []*Pod
		want   string
		left   int // claims
	}{
		{name: "no address yet", pods: []*Pod{pod("a", 1)}},
		{name: "a finished pod lists its address", pods: []*Pod{finished, pod("a", 1, 2)}, want: "a=2"},
		{name: "the later pod has a reused address", pods: []*Pod{pod("a", 1, 2, 3), pod("b", 2, 2)}, want: "a=3 b=2"},
		{name: "in the same second", pods: []*Pod{pod("b", 1, 2), pod("a", 1, 2)}, want: "a=2"},
		{"a claim comes before the status", []admitted{{pod("a", 1), 2}}, []*Pod{pod("a", 1)}, "a=2", 1},
		{"a claim beats a later pod", []admitted{{pod("a", 1), 2}}, []*Pod{pod("a", 1), pod("b", 2, 2)}, "a=2", 1},
		{"the status agrees", []admitted{{pod("a", 1), 2}}, []*Pod{pod("a", 1, 2)}, "a=2", 1},
		{"a new sandbox", []admitted{{pod("a", 1, 2), 3}}, []*Pod{pod("a", 1, 2)}, "a=3", 1},
		{"addresses swapped by a reboot", []admitted{{pod("a", 1, 2), 3}, {pod("b", 1, 3), 2}}, []*Pod{pod("a", 1, 2), pod("b", 1, 3)}, "a=3 b=2", 2},
		{"a sandbox that the plugin has not seen", []admitted{{pod("a", 1), 2}}, []*Pod{pod("a", 1, 4)}, "a=4", 0},
		{"the later claim wins", []admitted{{pod("a", 2, 2), 2}, {pod("b", 1), 2}}, []*Pod{pod("a", 2, 2), pod("b", 1)}, "b=2", 1},
		{"a claim ends with its pod", []admitted{{pod("a", 1), 2}, {finished, 3}}, []*Pod{finished}, "", 0},
	} {
		claims := Claims{}
		for _, x := range c.claims {
			claims.Add(x.Name, ips(x.address), x.Addresses)
		}
		got := clusterOf("here", c.pods...).settle(Host{Claims: claims})
		if got != c.want || len(claims) != c.left {
			t.Errorf("%s: got %s with the claims %v", c.name, got, claims)
		}
		slices.Reverse(c.pods)
		if clusterOf("here", c.pods...).settle(Host{Claims: claims}) != got {
			t.Errorf("%s: the order of the cache matters", c.name)
		}
	}
}

func TestClaimsOutlastTheAgent(t *testing.T) {
	local, remote, claims := pod("a", 1), pod("b", 1, 3), Claims{}
	remote.Node = "there"
	claims.Add("a", ips(2), nil)
	renewed := pod("c", 1, 4) // its status is that of a former sandbox
	claims.Add("c", ips(5), ips(4))
	former := clusterOf("here", local, remote, renewed)
	former.settle(Host{Claims: claims})
	recovered := ClaimsOf(former.state, Claims{"c": claims["c"], "d": {Addresses: ips(6)}})
	if got := clusterOf("here", local, pod("b", 1), renewed, pod("d", 1)).settle(Host{Claims: recovered}); got != "a=2 c=5" {
		t.Errorf("got %s", got)
	}
}

func TestLinger(t *testing.T) {
	for _, c := range []struct {
		name, node string
		now        []*Pod
		inUse      bool
		want       string
	}{
		{"a deleted pod runs on", "here", nil, true, "old=2"},
		{"it has ended", "here", nil, false, ""},
		{"it is on another node", "there", nil, true, ""},
		{"its address is reused", "here", []*Pod{pod("new", 2, 2)}, true, "new=2"},
		{"it has another address", "here", []*Pod{pod("old", 2, 3)}, true, "old=3"},
	} {
		cluster := clusterOf(c.node, pod("old", 1, 2))
		cluster.settle(Host{})
		cluster.SetPod("shop", "old", nil)
		for _, p := range c.now {
			cluster.SetPod("shop", p.Name, p)
		}
		if c.now == nil {
			cluster.SetNamespace("shop", nil)
		}
		got := cluster.settle(Host{Leased: func(netip.Addr) bool { return c.inUse }})
		if labels := cluster.state.GroupLabels("shop"); got != c.want || (got != "") != (labels["team"] == "a") {
			t.Errorf("%s: got %s in a namespace with %v", c.name, got, labels)
		}
	}
}
