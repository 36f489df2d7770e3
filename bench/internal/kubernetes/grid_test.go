//go:build e2e

package kubernetes

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// grid is the setting of Kubernetes' own tests of NetworkPolicy. The namespaces x, y and z have the label ns, and each has three pods
// with the label pod=a, b or c. The pods are called xa to zc. All answer on the ports 80 to 82 over TCP, UDP and SCTP.
type grid struct {
	*cluster
	prober
	api        *http.Client // kubectl takes too long for hundreds of requests
	members    []*member
	namespaces map[string]policy.Labels
	policies   map[string]bool // NAMESPACE/NAME
	round      int
}

// member is a pod of the grid.
type member struct {
	*pod
	namespace string
	labels    policy.Labels
	ports     []policy.NamedPort
	node      *node
	service   []netip.Addr // its ClusterIPs, if any
}

var protocols = []policy.Protocol{policy.TCP, policy.UDP, policy.SCTP}

func protocolName(p policy.Protocol) corev1.Protocol {
	return corev1.Protocol(strings.ToUpper(p.String()))
}

// emptyGrid has no pods yet.
func (c *cluster) emptyGrid(t testing.TB) *grid {
	certificate, err := os.ReadFile(c.dir + "/crt")
	linktest.Must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	return &grid{
		cluster: c, prober: prober{raw: map[*link.Namespace][2]*net.IPConn{}}, namespaces: map[string]policy.Labels{}, policies: map[string]bool{},
		api: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}},
	}
}

// grid places the pods so that each namespace has pairs on one node and on two. Those of x, and yb, have a Service.
func (c *cluster) grid(t testing.TB) *grid {
	g := c.emptyGrid(t)
	var all []*member
	for i, number := range []int{1, 1, 2, 2, 3, 2, 3, 1, 3} {
		namespace, letter := "xyz"[i/3:][:1], "abc"[i%3:][:1]
		if g.namespaces[namespace] == nil {
			g.createNamespace(t, namespace, policy.Labels{"ns": namespace})
		}
		all = append(all, g.createPod(t, namespace, letter, policy.Labels{"pod": letter}, c.nodes[number]))
	}
	var ports []corev1.ServicePort
	for _, protocol := range protocols {
		for _, port := range policytest.Ports() {
			ports = append(ports, corev1.ServicePort{Name: fmt.Sprintf("%v-%d", protocol, port), Protocol: protocolName(protocol), Port: int32(port)})
		}
	}
	for _, m := range []*member{all[0], all[1], all[2], all[4]} {
		var s corev1.Service
		s.Name, s.Spec = m.name, corev1.ServiceSpec{Selector: policy.Labels{"id": m.name}, Ports: ports, IPFamilyPolicy: new(corev1.IPFamilyPolicyRequireDualStack)}
		linktest.Must(t, json.Unmarshal(g.must(t, http.MethodPost, "api/v1/namespaces/"+m.namespace+"/services", s), &s))
		m.service = addresses(strings.Join(s.Spec.ClusterIPs, " "))
	}
	g.join(t, all...)
	g.eventually(t, nothing)
	return g
}

// request sends an object, or a string of YAML.
func (g *grid) request(method, path string, object any) ([]byte, error) {
	body, err := json.Marshal(object)
	if text, isYAML := object.(string); isYAML {
		body = []byte("---\n" + text)
	} else if object == nil {
		body = nil
	}
	req, failed := http.NewRequest(method, "https://192.0.2.254:6443/"+path, bytes.NewReader(body))
	if err = cmp.Or(err, failed); err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer test")
	if req.Header.Set("Content-Type", "application/yaml"); method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	res, err := g.api.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s %s: %s", method, path, body, answer)
	}
	return answer, err
}

func (g *grid) must(t testing.TB, method, path string, object any) []byte {
	t.Helper()
	answer, err := g.request(method, path, object)
	linktest.Must(t, err)
	return answer
}

// soon is await for what takes milliseconds.
func soon(t testing.TB, what string, check func() error) {
	t.Helper()
	for end := time.Now().Add(2 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if check() == nil {
			return
		}
	}
	await(t, what, check)
}

func (g *grid) createNamespace(t testing.TB, name string, labels policy.Labels) {
	var n corev1.Namespace
	n.Name, n.Labels = name, labels
	linktest.Must(t, json.Unmarshal(g.must(t, http.MethodPost, "api/v1/namespaces", n), &n))
	g.namespaces[name] = n.Labels
	soon(t, "its account", func() error {
		_, err := g.request(http.MethodGet, "api/v1/namespaces/"+name+"/serviceaccounts/default", nil)
		return err
	})
}

// createPod does not wait. The names http and admin stand for ports that differ between pods. Each command adds a container.
func (g *grid) createPod(t testing.TB, namespace, letter string, labels policy.Labels, n *node, commands ...string) *member {
	m := &member{pod: &pod{name: namespace + letter}, namespace: namespace, labels: maps.Clone(labels), node: n}
	m.labels["id"], m.ports = m.name, map[string][]policy.NamedPort{
		"a": {{Name: "http", Protocol: policy.TCP, Number: 80}, {Name: "admin", Protocol: policy.UDP, Number: 82}},
		"b": {{Name: "http", Protocol: policy.TCP, Number: 81}, {Name: "admin", Protocol: policy.TCP, Number: 82}},
		"c": {{Name: "http", Protocol: policy.UDP, Number: 82}},
	}[letter]
	for _, protocol := range protocols {
		for _, port := range []uint16{80, 81} {
			m.ports = append(m.ports, policy.NamedPort{Name: fmt.Sprintf("serve-%d-%v", port, protocol), Protocol: protocol, Number: port})
		}
	}
	p := corev1.Pod{Spec: corev1.PodSpec{NodeName: n.name, TerminationGracePeriodSeconds: new(int64), AutomountServiceAccountToken: new(bool)}}
	for i, command := range append(commands, "sleep 86400") {
		p.Spec.Containers = append(p.Spec.Containers, corev1.Container{Name: fmt.Sprint("c", i), Image: "localhost/sleep:1", Command: strings.Fields(command)})
	}
	p.Name, p.Labels = m.name, m.labels
	for _, x := range m.ports {
		p.Spec.Containers[0].Ports = append(p.Spec.Containers[0].Ports, corev1.ContainerPort{Name: x.Name, Protocol: protocolName(x.Protocol), ContainerPort: int32(x.Number)})
	}
	g.must(t, http.MethodPost, "api/v1/namespaces/"+namespace+"/pods", p)
	return m
}

func (m *member) path() string { return "api/v1/namespaces/" + m.namespace + "/pods/" + m.name }

// join waits until pods run, and starts their servers.
func (g *grid) join(t testing.TB, all ...*member) {
	t.Helper()
	for _, m := range all {
		await(t, "pod "+m.name, func() (err error) {
			var p corev1.Pod
			if err = json.Unmarshal(g.must(t, http.MethodGet, m.path(), nil), &p); err != nil || p.Status.Phase != corev1.PodRunning || len(p.Status.PodIPs) != 2 {
				return fmt.Errorf("its status is %v (%v)", &p.Status, err)
			}
			m.ips = addresses(p.Status.PodIPs[0].IP + " " + p.Status.PodIPs[1].IP)
			m.pid, err = processOf(m.name)
			return err
		})
		m.Namespace = openNamespace(g.t, m.pid)
		g.speakSCTP(g.t, m.Namespace)
		for _, port := range policytest.Ports() {
			linktest.Must(t, m.Do(func() error { linktest.Serve(g.t, port); return nil }))
		}
		g.members = append(g.members, m)
	}
}

// leave deletes a pod.
func (g *grid) leave(t testing.TB, m *member) {
	g.must(t, http.MethodDelete, m.path(), nil)
	g.members = slices.DeleteFunc(g.members, func(x *member) bool { return x == m })
}

func (g *grid) member(name string) *member {
	return g.members[slices.IndexFunc(g.members, func(m *member) bool { return m.name == name })]
}

// relabel replaces the labels of an object, except those that name it.
func (g *grid) relabel(t testing.TB, path string, labels, with policy.Labels) {
	patch := map[string]any{}
	for key := range labels {
		if key != "id" && key != corev1.LabelMetadataName {
			patch[key] = nil
			delete(labels, key)
		}
	}
	for key, value := range with {
		patch[key], labels[key] = value, value
	}
	g.must(t, http.MethodPatch, path, map[string]any{"metadata": map[string]any{"labels": patch}})
}

func (g *grid) labelPod(t testing.TB, m *member, labels policy.Labels) {
	g.relabel(t, m.path(), m.labels, labels)
}

func (g *grid) labelNamespace(t testing.TB, name string, labels policy.Labels) {
	g.relabel(t, "api/v1/namespaces/"+name, g.namespaces[name], labels)
}

func policiesOf(namespace string) string {
	return "apis/networking.k8s.io/v1/namespaces/" + namespace + "/networkpolicies/"
}

// put creates or replaces the policy NAMESPACE/NAME. spec is YAML.
func (g *grid) put(t testing.TB, key, spec string) {
	t.Helper()
	namespace, name, _ := strings.Cut(key, "/")
	method, path := http.MethodPost, policiesOf(namespace)
	if g.policies[key] {
		method, path = http.MethodPut, path+name
	}
	g.must(t, method, strings.TrimSuffix(path, "/")+"?fieldValidation=Strict", fmt.Sprintf("{metadata: {name: %q}, spec: %s}", name, spec))
	g.policies[key] = true
}

func (g *grid) delete(t testing.TB, key string) {
	namespace, name, _ := strings.Cut(key, "/")
	g.must(t, http.MethodDelete, policiesOf(namespace)+name, nil)
	delete(g.policies, key)
}

// only replaces all policies with others, each written as "NAMESPACE SPEC", and waits until they are in force. They get new names.
func (g *grid) only(t testing.TB, policies ...string) (keys []string) {
	t.Helper()
	former := maps.Clone(g.policies)
	for _, text := range policies {
		g.round++
		namespace, spec, _ := strings.Cut(text, " ")
		keys = append(keys, fmt.Sprintf("%s/p%d", namespace, g.round))
		g.put(t, keys[len(keys)-1], spec)
	}
	for key := range former {
		g.delete(t, key)
	}
	g.inForce(t, g.sorted()...)
	return keys
}

// inForce waits until the daemons list the policies, which they do once the kernel has them.
func (g *grid) inForce(t testing.TB, nodes ...*node) {
	t.Helper()
	for _, n := range nodes {
		daemon := n.daemon(t)
		soon(t, "the policies on "+n.name, func() error {
			res, err := daemon.ListPolicies(t.Context(), new(overlaydv1.ListPoliciesRequest))
			listed := map[string]bool{}
			for _, p := range res.GetPolicies() {
				listed[p.Network+"/"+p.Name] = true
			}
			if err == nil && !maps.Equal(listed, g.policies) {
				err = fmt.Errorf("it has %v, not %v", listed, g.policies)
			}
			return err
		})
		daemon.Close()
	}
}

// flow is a cell of a truth table.
type flow struct {
	policy.Connection // with the addresses of the pods
	src, dst          *member
}

// from and to report whether a pod is one of a list. A single letter stands for a namespace.
func (f flow) from(names string) bool { return f.src.among(names) }
func (f flow) to(names string) bool   { return f.dst.among(names) }

func (m *member) among(names string) bool {
	return slices.ContainsFunc(strings.Fields(names), func(name string) bool { return name == m.name || name == m.namespace })
}

// on reports whether the destination is one of a list, such as "80/tcp 81/udp".
func (f flow) on(ports string) bool {
	return slices.Contains(strings.Fields(ports), fmt.Sprintf("%d/%v", f.Port, f.Protocol))
}

// flows returns all pairs of pods, with all ports, protocols and families.
func (g *grid) flows() (all []flow) {
	for _, src := range g.members {
		for _, dst := range g.members {
			for family := range 2 {
				for _, protocol := range protocols {
					for _, port := range policytest.Ports() {
						conn := policy.Connection{Src: src.ips[family], Dst: dst.ips[family], Protocol: protocol, Port: port}
						all = append(all, flow{conn, src, dst})
					}
				}
			}
		}
	}
	return all
}

func nothing(flow) bool { return false }

// compare probes all flows, directly and through the Services. A pod always reaches itself. leaks says that a denied flow has passed.
func (g *grid) compare(t testing.TB, denied func(flow) bool, patience time.Duration) (leaks bool, err error) {
	var probes []*probe
	var of []flow
	direct, translated := g.freshPort(), g.freshPort()
	for _, f := range g.flows() {
		want := f.src == f.dst || !denied(f)
		probes, of = append(probes, &probe{from: f.src.Namespace, source: direct, to: netip.AddrPortFrom(f.Dst, f.Port), protocol: f.Protocol, want: want}), append(of, f)
		if f.dst.service != nil {
			to := netip.AddrPortFrom(f.dst.service[f.Dst.BitLen()/128], f.Port)
			probes, of = append(probes, &probe{from: f.src.Namespace, source: translated, to: to, protocol: f.Protocol, want: want}), append(of, f)
		}
	}
	g.send(t, probes, patience)
	var wrong []string
	for i, x := range probes {
		if x.got != x.want {
			leaks, wrong = leaks || x.got, append(wrong, fmt.Sprintf("%s to %s at %v/%v: answered=%v", of[i].src.name, of[i].dst.name, x.to, x.protocol, x.got))
		}
	}
	if len(wrong) > 0 {
		err = fmt.Errorf("%d of %d probes are wrong:\n%s", len(wrong), len(probes), strings.Join(wrong[:min(len(wrong), 20)], "\n"))
	}
	return leaks, err
}

// now checks the table at once, so no denied packet may pass from here on. Only an answer that is missing gets another try.
func (g *grid) now(t testing.TB, denied func(flow) bool) { t.Helper(); g.check(t, denied, true) }

// eventually waits until the table is right, after a change that the daemons do not list.
func (g *grid) eventually(t testing.TB, denied func(flow) bool) {
	t.Helper()
	g.check(t, denied, false)
}

func (g *grid) check(t testing.TB, denied func(flow) bool, strict bool) {
	t.Helper()
	for patience := 200 * time.Millisecond; ; patience += patience / 2 {
		leaks, err := g.compare(t, denied, patience)
		if err == nil {
			return
		} else if leaks && strict || patience > 15*time.Second {
			t.Fatal(err)
		} else if leaks {
			time.Sleep(patience / 4)
		}
	}
}

// expect checks single connections over TCP and UDP.
func (g *grid) expect(t testing.TB, want bool, from *link.Namespace, to netip.Addr, port uint16) {
	t.Helper()
	var probes []*probe
	for _, protocol := range protocols[:2] {
		probes = append(probes, &probe{from: from, source: g.freshPort(), to: netip.AddrPortFrom(to, port), protocol: protocol, want: want})
	}
	g.send(t, probes, 10*time.Second)
	for _, x := range probes {
		if x.got != want {
			t.Errorf("%v/%v: answered=%v", x.to, x.protocol, x.got)
		}
	}
}
