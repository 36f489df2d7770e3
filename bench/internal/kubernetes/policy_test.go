//go:build e2e

package kubernetes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// policy leaves a policy in force that selects the story's pods, so that the rollout and the narrow path pass its rules.
func (s *story) policy() {
	var g *grid
	s.step("pods for policies", func(t *testing.T) { g = s.grid(t) })
	s.step("first policy", g.firstPolicy)
	s.step("starting pod", g.startingPod)
	s.step("truth tables", g.truthTables)
	s.step("changed policies and labels", g.changes)
	s.step("policy beyond the pods", g.beyondPods)
	s.step("denials", g.denials)
	s.step("policy of the manual", g.manual)
	s.step("random policies", func(t *testing.T) {
		g.random(t, 2)
		g.only(t, "default {podSelector: {}, ingress: [{from: [{podSelector: {}}]}], egress: [{to: [{podSelector: {}}]}]}")
	})
}

// signal sends a signal to the node's process that runs a program.
func (n *node) signal(t testing.TB, program string, signal unix.Signal) {
	t.Helper()
	pid, err := n.process(program)
	linktest.Must(t, err)
	linktest.Must(t, unix.Kill(pid, signal))
}

func (n *node) process(program string) (pid int, err error) {
	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", n.PID))
	processes, _ := os.ReadDir("/proc")
	for _, e := range processes {
		if name, _ := os.ReadFile("/proc/" + e.Name() + "/comm"); string(name) == program+"\n" {
			if ns, _ := os.Readlink("/proc/" + e.Name() + "/ns/net"); ns == own {
				return strconv.Atoi(e.Name())
			}
		}
	}
	return 0, cmp.Or(err, fmt.Errorf("%s does not run on %s", program, n.name))
}

// quickCtl is ctl without kubectl, which takes a second.
func (n *node) quickCtl(t testing.TB) string {
	pid, err := n.process("overlayd-kube")
	linktest.Must(t, err)
	return fmt.Sprintf("nsenter -t %d -m -n /usr/bin/overlayctl ", pid)
}

// awaitDenial waits until a node lists a denial, written as "FROM TO PORT DIRECTION AUDIT POLICIES".
func (n *node) awaitDenial(t testing.TB, pattern string) {
	t.Helper()
	daemon := n.daemon(t)
	soon(t, "a denial on "+n.name, func() error {
		res, err := daemon.ListDenials(t.Context(), new(overlaydv1.ListDenialsRequest))
		var lines strings.Builder
		for _, d := range res.GetDenials() {
			fmt.Fprintln(&lines, cmp.Or(d.SourceName, d.Source), cmp.Or(d.DestinationName, d.Destination), d.Port, d.Direction, d.Audit, d.Policies)
		}
		return cmp.Or(err, has(lines.String(), pattern))
	})
}

// trap returns a command whose first act is to connect to the outside, and a function that fails if it has.
func trap(t *testing.T) (command string, check func()) {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: 7})
	linktest.Must(t, err)
	t.Cleanup(func() { l.Close() })
	return "nc 203.0.113.1 7", func() {
		t.Helper()
		linktest.Must(t, l.SetDeadline(time.Now().Add(10*time.Millisecond)))
		if c, err := l.Accept(); err == nil {
			t.Errorf("a pod on %v was open before its policy", c.RemoteAddr())
		}
	}
}

// held waits until the plugin holds a pod that has not begun to run.
func held(t *testing.T, m *member) {
	t.Helper()
	soon(t, "the plugin", func() error {
		if _, err := processOf(m.name); err == nil {
			t.Fatalf("%s runs, although its rules cannot be in place", m.name)
		}
		_, err := m.node.process("overlayd-policy")
		return err
	})
}

// firstPolicy starts a pod on a node whose agent has not heard of any policy yet.
func (g *grid) firstPolicy(t *testing.T) {
	n := g.nodes[3]
	command, check := trap(t)
	n.signal(t, "overlayd-kube", unix.SIGSTOP)
	g.put(t, "x/first", strings.TrimPrefix(closedX, "x "))
	early := g.createPod(t, "x", "d", policy.Labels{}, n, command)
	held(t, early)
	n.signal(t, "overlayd-kube", unix.SIGCONT)
	soon(t, "its process", func() error { _, err := processOf(early.name); return err })
	n.awaitDenial(t, `x/xd 203.0.113.1 7/tcp egress false \[NetworkPolicy x/first\]`)
	check()
	g.must(t, http.MethodDelete, early.path(), nil)
}

func (g *grid) beyondPods(t *testing.T) {
	xa, yb := g.member("xa"), g.member("yb")
	own, other := xa.node, yb.node
	g.must(t, http.MethodPost, "api/v1/namespaces/x/services", `{metadata: {name: outer}, spec: {selector: {id: xa}, type: NodePort, ipFamilyPolicy: RequireDualStack,
  ports: [{name: t, port: 80, nodePort: 30080}, {name: u, protocol: UDP, port: 80, nodePort: 30080}]}}`)
	linktest.Must(t, own.Do(func() error { linktest.Serve(t, 81); return nil }), g.outside.Do(func() error { linktest.Serve(t, 81); return nil }))
	gateways := addresses("192.0.2.254 2001:db8::254")
	for family := range 2 {
		reaches(t, g.outside, own.address(family), 30080, anySource)
		reaches(t, g.outside, other.address(family), 30080, anySource)
	}
	open, echo := connect(t, yb, xa)

	g.only(t, closedX)
	linktest.Must(t, exchange(open, echo))
	for family, gateway := range gateways {
		g.expect(t, true, own.Namespace, xa.ips[family], 80)
		g.expect(t, true, own.Namespace, xa.service[family], 80)
		g.expect(t, true, xa.Namespace, netip.PrefixFrom(xa.ips[family], []int{24, 64}[family]).Masked().Addr().Next(), 81) // its gateway
		g.expect(t, false, other.Namespace, xa.ips[family], 80)
		g.expect(t, false, xa.Namespace, gateway, 81)
		for _, n := range []*node{own, other} { // which masquerade
			g.expect(t, false, g.outside, n.address(family), 30080)
			g.expect(t, false, g.member("zb").Namespace, n.address(family), 30080)
		}
	}

	const blocks = "[{ipBlock: {cidr: 192.0.2.128/25}}, {ipBlock: {cidr: '2001:db8::200/119'}}]"
	g.only(t, into("{from: "+blocks+"}"), outOf("{to: "+blocks+"}"))
	for family, gateway := range gateways {
		g.expect(t, true, xa.Namespace, gateway, 81)
		g.expect(t, true, g.outside, own.address(family), 30080)
		g.expect(t, false, g.outside, other.address(family), 30080)
	}

	// Only ICMP that belongs to an allowed connection passes.
	g.only(t, into(""), outOf("{ports: [{protocol: UDP}]}"))
	for _, a := range yb.ips {
		linktest.Must(t, xa.Do(func() error {
			c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 9)))
			if err != nil {
				return err
			}
			defer c.Close()
			if _, err = c.Write([]byte("?")); cmp.Or(err, c.SetDeadline(time.Now().Add(10*time.Second))) == nil {
				_, err = c.Read(make([]byte, 1))
			}
			return has(fmt.Sprint(err), "connection refused")
		}))
	}
	if out, err := try(fmt.Sprint(yb.enter(), "ping -c1 -W0.05 ", xa.ips[0])); err == nil {
		t.Error(out)
	}
}

// connect returns both ends of a TCP connection.
func connect(t *testing.T, from, to *member) (client, server net.Conn) {
	var l net.Listener
	linktest.Must(t, to.Do(func() (err error) { l, err = net.Listen("tcp4", ":7"); return err }))
	defer l.Close()
	linktest.Must(t, from.Do(func() (err error) {
		client, err = net.DialTimeout("tcp", to.ips[0].String()+":7", time.Minute)
		return err
	}))
	server, err := l.Accept()
	linktest.Must(t, err)
	t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

// exchange sends a byte each way.
func exchange(a, b net.Conn) error {
	for _, pair := range [][2]net.Conn{{a, b}, {b, a}} {
		_, err := pair[0].Write([]byte{1})
		if err = cmp.Or(err, pair[1].SetDeadline(time.Now().Add(10*time.Second))); err == nil {
			_, err = io.ReadFull(pair[1], make([]byte, 1))
		}
		if err != nil {
			return fmt.Errorf("an open connection: %w", err)
		}
	}
	return nil
}

// denials follows the advice of explain until a packet passes both ends.
func (g *grid) denials(t *testing.T) {
	xa, yb := g.member("xa"), g.member("yb")
	const egress, ingress = "{podSelector: {}, policyTypes: [Egress], egress: [%s]}", "{podSelector: {}, ingress: [%s]}"
	keys := g.only(t, "y "+fmt.Sprintf(egress, ""), "x "+fmt.Sprintf(ingress, ""))
	ctl := g.nodes[2].quickCtl(t)
	explain := func(arguments, pattern string) string {
		t.Helper()
		out, _ := try(ctl + "explain " + arguments)
		linktest.Must(t, has(out, pattern))
		return strings.Join(strings.Fields(out), " ")
	}
	// Both policies select their whole namespaces, so the advice is a new one.
	advised := func(out, namespace string) string {
		t.Helper()
		var object struct{ Spec json.RawMessage }
		text := regexp.MustCompile(`add a NetworkPolicy: .echo '(.*?)' \| kubectl apply`).FindStringSubmatch(out)
		if text == nil || json.Unmarshal([]byte(text[1]), &object) != nil {
			t.Fatalf("explain offers no new policy: %s", out)
		}
		return namespace + " " + string(object.Spec)
	}

	out := explain("y/yb x/xa:80", "n3.*LOST: overlayd drops it as policy_egress.*isolated by NetworkPolicy "+keys[0]+", and no rule allows 80/tcp to x/xa")
	g.expect(t, false, yb.Namespace, xa.ips[0], 80)
	yb.node.awaitDenial(t, "y/yb x/xa 80/tcp egress false .NetworkPolicy "+keys[0])
	keys = g.only(t, "y "+fmt.Sprintf(egress, ""), "x "+fmt.Sprintf(ingress, ""), advised(out, "y"))

	out = explain("y/yb "+xa.ips[0].String()+" 80 --send", "n1.*LOST: overlayd drops it as policy_ingress.*isolated by NetworkPolicy "+keys[1])
	explain("z/zb "+xa.service[1].String()+" 80", "kube-proxy: translates .*LOST: overlayd drops it as policy_ingress.*NetworkPolicy "+keys[1])
	linktest.Must(t, has(sh(t, "%s", xa.node.quickCtl(t)+"policy denials"), "x y/yb x/xa 80/tcp ingress denied \\d+ NetworkPolicy "+keys[1]))
	linktest.Must(t, has(sh(t, "%s", xa.node.quickCtl(t)+"drops"), `policy_ingress \D*[1-9]`))
	keys = g.only(t, "y "+fmt.Sprintf(egress, "{}"), advised(out, "x"), "x "+fmt.Sprintf(ingress, ""))

	g.now(t, func(f flow) bool { return f.to("x") && !(f.from("yb") && f.to("xa") && f.on("80/tcp")) })
	explain("y/yb "+xa.ips[0].String()+" 80 --send", "ingress of x/xa is allowed.*NetworkPolicy "+keys[1]+".*It arrives")
	// Earlier steps have left other findings.
	if out, _ := try(ctl + "doctor --cluster"); has(out, `(?i)policy[_ ](denied|ingress|egress|allows)|NetworkPolic|overlayd-nat`) == nil || has(out, "Examined|^Nothing is wrong") != nil {
		t.Errorf("doctor reports denials as a fault:\n%s", out)
	}
}

// manual applies the example of docs/policy.md.
func (g *grid) manual(t *testing.T) {
	page, err := os.ReadFile(repository + "/docs/policy.md")
	linktest.Must(t, err)
	block := regexp.MustCompile(`(?s)\n## Kubernetes\n.*?\n((?:    [^\n]*\n)+)`).FindSubmatch(page)
	if block == nil {
		t.Fatal("the page has no example for Kubernetes")
	}
	g.createNamespace(t, "shop", nil)
	db, api := g.createPod(t, "shop", "db", policy.Labels{"app": "db"}, g.nodes[2]), g.createPod(t, "shop", "api", policy.Labels{"app": "api"}, g.nodes[3])
	g.only(t)
	g.must(t, http.MethodPost, policiesOf("shop")+"?fieldValidation=Strict", string(block[1]))
	g.policies["shop/db"] = true
	g.join(t, db, api)
	linktest.Must(t, db.Do(func() error { linktest.Serve(t, 5432); return nil }))
	g.inForce(t, db.node)
	stranger := g.member("xa")
	g.labelPod(t, stranger, policy.Labels{"pod": "a", "app": "api"}) // of another namespace
	g.eventually(t, func(f flow) bool { return f.to("shopdb") })
	for _, a := range db.ips {
		soon(t, "the database", func() error {
			return api.Do(func() error { return has(linktest.Ask(t, "tcp", netip.AddrPortFrom(a, 5432)), ".") })
		})
		g.expect(t, false, stranger.Namespace, a, 5432)
	}
	g.labelPod(t, stranger, policy.Labels{"pod": "a"})
	g.members = slices.DeleteFunc(g.members, func(m *member) bool { return m.among("shop") })
}
