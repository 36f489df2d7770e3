//go:build e2e

package interop

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestPolicyOnDocker runs the manual's Compose file with Compose and as a stack, and then random policies.
//
//test:docker
func TestPolicyOnDocker(t *testing.T) {
	linktest.Need(t, "docker-compose")
	hosts := dockers(t, 2, nil)
	setUp(t, hosts)
	file := policyExamples(t, "Compose and Swarm")[0]
	file = "version: '3.5'\n" + regexp.MustCompile(`image: \w+`).ReplaceAllLiteralString(file,
		fmt.Sprintf("image: %s\n    command: [busybox, sh, -c, %q]", engine.Image, idle))
	t.Run("Compose", func(t *testing.T) { policyWithCompose(t, hosts[0], hosts[1], file) })
	t.Run("random", func(t *testing.T) { randomPolicies(t, hosts) })
	for _, h := range hosts {
		h.docker(append([]string{"rm", "--force"}, strings.Fields(h.docker("ps", "--all", "--quiet"))...)...)
	}
	t.Run("stack", func(t *testing.T) { policyWithStack(t, hosts[0], hosts[1], file) })
}

func policyWithCompose(t *testing.T, a, b *dockerHost, file string) {
	p := newPoliced(t)
	for h, services := range map[*dockerHost][]string{a: {"db", "web"}, b: {"api"}} {
		cmd := exec.CommandContext(within(t), "docker-compose", append([]string{"--host", "unix://" + h.Socket(), "-p", "shop", "-f", "-", "up", "--detach"}, services...)...)
		cmd.Stdin = strings.NewReader(strings.Replace(file, "driver: overlayd", "driver: "+h.Driver(), 1))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("docker-compose on %s: %v\n%s", h.host.Name(), err, out)
		}
		for _, s := range services {
			p.add(s, h.enter("shop_"+s))
		}
	}
	p.await(t, "with the label", p.matrix(onlyToDatabase(false, "api")))
	a.prints(`web.* +.*db.* +5432/tcp +ingress denied`, "policy", "denials")

	// A copy of api has all of its labels from the image.
	a.applyPolicies("{network: shop_default, policies: [{name: admins, select: db, ingress: [{from: [tier=admin], ports: [5432]}]}]}")
	b.docker("commit", "--pause=false", "--change", "LABEL tier=admin", "shop_api_1", "copy")
	b.docker("run", "--detach", "--name", "copy", "--network", "shop_default", "copy")
	b.sleeper("admin", "--network", "shop_default", "--label", "tier=admin")
	p.add("copy", b.enter("copy"))
	p.add("admin", b.enter("admin"))
	p.await(t, "with an image's labels", p.matrix(onlyToDatabase(false, "api", "admin")))

	a.says("{network: shop_default, policies: [{name: x, select: tier=admin, egress: []}]}",
		`select tier=admin matches admin .*egress of admin through docker_gwbridge.*does not select copy, because a label .* comes from the image`, "policy", "apply", "--dry-run", "-")
	a.docker("network", "create", "--internal", "side")
	a.docker("network", "connect", "side", "shop_db_1")
	b.says("", "warning: policy admins of network shop-default does not protect shop_db_1 on Docker's network side", "policy", "list")
	a.docker("network", "disconnect", "side", "shop_db_1")

	// The container's first instruction sends a query, which the witness would record.
	a.applyPolicies("{network: shop_default, policies: [{name: jobs, select: kind=job, egress: []}]}")
	web := p.all["web"]
	var queries sinks
	queries.serveAt(t, web, 53)
	asked := func(name string) (is bool) {
		queries.arrived.Range(func(key, _ any) bool { is = is || strings.Contains(key.(string), name); return true })
		return is
	}
	for _, kind := range []string{"job", "other"} {
		a.docker("run", "--detach", "--name", kind, "--network", "shop_default", "--label", "kind="+kind, "--stop-signal", "KILL", engine.Image,
			"busybox", "sh", "-c", fmt.Sprintf("while :; do busybox timeout 0.2 busybox nslookup from-%s %v; done", kind, web.addresses[0]))
	}
	eventually(t, "the query of a container that no policy selects", func() (bool, string) { return asked("from-other"), "" })
	a.prints(`job +.*web.* +53/udp +egress denied`, "policy", "denials")
	if asked("from-job") {
		t.Error("a container was open before its policy")
	}
	a.docker("rm", "--force", "job", "other")

	a.sleeper("typo", "--network", "shop_default", "--label", "overlayd.policy.ingress=api:5432/tpc")
	a.prints(`container typo: .*tpc`, "doctor")
	p.all = map[string]*station{"api": p.all["api"]}
	p.add("typo", a.enter("typo"))
	p.await(t, "with a mistake in the label", p.matrix(func(_, to, _ string, _ uint16) bool { return to != "typo" }))

	// The managers do not have that label, so only Docker can restore it.
	stop := make(chan struct{})
	closed := p.matrix(func(_, to, _ string, _ uint16) bool { return to != "typo" })
	leaks := p.keepProbing(t, stop, closed)
	a.kill()
	linktest.Must(t, os.Remove(a.dir+"/attachments.json"))
	a.start()
	a.prints(`container typo: .*tpc`, "doctor")
	p.check(t, "without the list of endpoints", closed)
	close(stop)
	reportProbes(t, "while the list of endpoints was lost", <-leaks)
}

func policyWithStack(t *testing.T, a, b *dockerHost, file string) {
	a.docker("swarm", "init", "--advertise-addr", a.address())
	b.docker("swarm", "join", "--token", a.docker("swarm", "join-token", "--quiet", "worker"), a.address())
	file = strings.Replace(file, "driver: overlayd", `driver: "overlayd:swarm"`, 1)
	hosts := map[string]*dockerHost{"db": a, "api": b, "web": b}
	for service, h := range hosts {
		file = strings.Replace(file, "  "+service+":\n", fmt.Sprintf("  %s:\n    deploy: {placement: {constraints: [node.hostname==%s]}}\n", service, h.host.Name()), 1)
	}
	_, err := a.Run(within(t), []byte(file), "stack", "deploy", "--resolve-image", "never", "--compose-file", "-", "store")
	linktest.Must(t, err)
	defer func() { // an engine cannot remove containers once their driver has stopped
		a.docker("service", "rm", "store_db", "store_api", "store_web")
		for _, h := range hosts {
			h.shows(`^$`, "ps", "--quiet")
		}
	}()
	p := newPoliced(t)
	for service, h := range hosts {
		p.add(service, h.enter("store_"+service))
	}
	p.await(t, "with the label", p.matrix(onlyToDatabase(false, "api")))

	// The client of a service gets a new task, with another address.
	old := b.docker("ps", "--quiet", "--filter", "name=store_api")
	a.docker("service", "update", "--detach", "--force", "--no-resolve-image", "store_api")
	settled(t, "a new task", func() (bool, string) {
		now := b.docker("ps", "--quiet", "--filter", "name=store_api")
		return now != "" && !strings.Contains(now, old), now
	})
	p.add("api", b.enter("store_api"))
	p.await(t, "after a rolling update", p.matrix(onlyToDatabase(false, "api")))
}

// randomPolicies compares the evaluator with real packets, between containers of Docker and plain namespaces.
func randomPolicies(t *testing.T, hosts []*dockerHost) {
	const rounds = 6
	r := rand.New(rand.NewPCG(47, 0))
	hosts[0].sh("network create dice --subnet 10.50.0.0/24,fd00:50::/64")
	p, world := newPoliced(t), policy.World{}
	for i := range 6 {
		h, name := hosts[i%2], fmt.Sprint("n", i)
		labels := policy.Labels{"app": string(rune('a' + i%3)), "tier": string(rune('a' + i/3))}
		flags := fmt.Sprintf("--label app=%s --label tier=%s", labels["app"], labels["tier"])
		if i < 4 {
			h.has("dice")
			h.sleeper(name, append(strings.Fields(flags), "--network", "dice")...)
			p.add(name, h.enter(name))
		} else {
			p.add(name, script{t: t}.add(h.member, "dice", name, flags))
		}
		world.Subjects = append(world.Subjects, policy.Subject{ID: name, Group: "dice", Names: []string{name}, Labels: labels, Addresses: p.all[name].addresses[:]})
	}
	verdicts := map[bool]int{}
	for range rounds {
		text := randomPolicyFile(r, world.Subjects)
		file, err := policyfile.Parse([]byte(text))
		linktest.Must(t, err)
		world.Policies = nil
		for _, stored := range file.Policies {
			world.Policies = append(world.Policies, stored.Policy)
		}
		hosts[0].applyPolicies(text)
		probes := p.matrix(func(_, _, _ string, _ uint16) bool { return false })
		for _, a := range probes {
			protocol := map[string]policy.Protocol{"tcp": policy.TCP, "udp": policy.UDP}[a.protocol]
			src := a.from.addresses[a.to.Addr().BitLen()/128]
			a.passes = world.Allows(policy.Connection{Src: src, Dst: a.to.Addr(), Protocol: protocol, Port: a.to.Port()})
			verdicts[a.passes]++
		}
		if p.await(t, "with\n"+text, probes); t.Failed() {
			return
		}
	}
	if least := (verdicts[true] + verdicts[false]) / 5; verdicts[true] < least || verdicts[false] < least {
		t.Errorf("the policies allow %d probes and deny %d, so one verdict is hardly tested", verdicts[true], verdicts[false])
	}
}

// randomPolicyFile returns three policies, which replace those of the last call.
func randomPolicyFile(r *rand.Rand, subjects []policy.Subject) string {
	one := func(of ...string) string { return of[r.IntN(len(of))] }
	some := func(least, most int, draw func() string) string {
		items := make([]string, least+r.IntN(most-least+1))
		for i := range items {
			items[i] = draw()
		}
		return "[" + strings.Join(items, ", ") + "]"
	}
	selector := func() string {
		app, tier := "app="+one("a", "b", "c"), "tier="+one("a", "b")
		return one(app, app, tier, app+" "+tier, subjects[r.IntN(len(subjects))].ID, "containers")
	}
	peer := func() string {
		a := subjects[r.IntN(len(subjects))].Addresses[r.IntN(2)]
		block := func(hostBits int) string { return netip.PrefixFrom(a, a.BitLen()-hostBits).Masked().String() }
		return fmt.Sprintf("%q", one(selector(), selector(), selector(), block(0), block(2), block(8)+" except "+block(1), "anywhere"))
	}
	rules := func(key string) string {
		return some(0, 2, func() string {
			ports := some(1, 2, func() string {
				return one("5432", "8080", "5432/udp", "5433-8080/udp", "81-5432", "tcp", "udp", "8080/sctp", "icmp")
			})
			return fmt.Sprintf("{%s: %s%s}", key, some(1, 2, peer), one("", ", ports: "+ports, ", ports: "+ports))
		})
	}
	text := "network: dice\npolicies:\n"
	for i := range 3 {
		ingress, egress := "ingress: "+rules("from"), "egress: "+rules("to")
		text += fmt.Sprintf("  - {name: p%d, select: %s, mode: %s, %s}\n", i, selector(), one("enforce", "enforce", "enforce", "enforce", "audit"), one(ingress, ingress, egress, ingress+", "+egress))
	}
	return text
}
