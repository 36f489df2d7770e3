//go:build e2e

package interop

import (
	"cmp"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	dockerDNS = "127.0.0.11"
	idle      = "trap exit TERM; while :; do busybox sleep 1000 & wait; done"
)

// setUp runs `overlayctl docker setup` on the first host, and the first command that it prints on the others.
func setUp(t *testing.T, hosts []*dockerHost) {
	t.Helper()
	_, err := programtest.Path("overlayd-swarm") // overlayctl looks for it in its own folder
	linktest.Must(t, err)
	command := "docker setup"
	for _, h := range hosts {
		out := h.ctl(append(strings.Fields(command), "--engine", h.Socket(), "--driver", h.Plugin())...)
		command = cmp.Or(regexp.MustCompile(`docker setup --token .*`).FindString(out), command)
	}
}

// setUpWithoutPlugin runs the setup with a plugin that cannot start, and then the command of its advice.
func setUpWithoutPlugin(t *testing.T, h *dockerHost) {
	t.Helper()
	_, err := programtest.Path("overlayd-swarm")
	linktest.Must(t, err)
	out, errs, code := h.try("docker", "setup", "--engine", h.Socket(), "--driver", t.TempDir()+"/missing/overlayd.sock")
	fix := regexp.MustCompile("(?s)error mounting.*does not exist.*--driver.*`docker (plugin rm [^`]*)`").FindStringSubmatch(errs)
	if code != 1 || !strings.Contains(out, "overlayctl docker setup --token ") || strings.Contains(out, "is enabled") || fix == nil {
		t.Fatalf("setup ends with %d, and prints\n%s\n%s", code, out, errs)
	}
	h.docker(strings.Fields(fix[1])...)
}

// enter opens the network namespace of the running container whose name matches.
func (h *dockerHost) enter(name string) (ns *link.Namespace) {
	h.t.Helper()
	settledWithin(h.t, 3*time.Minute, "the container "+name, func() (bool, string) {
		pid, err := h.process(h.docker("ps", "--quiet", "--latest", "--filter", "status=running", "--filter", "name="+name))
		if err == nil {
			ns, err = link.OpenNamespace(fmt.Sprintf("/proc/%d/ns/net", pid))
		}
		return err == nil, fmt.Sprint(err)
	})
	h.t.Cleanup(func() { ns.Close() })
	return ns
}

// shows waits until the output of a docker command matches.
func (h *dockerHost) shows(want string, args ...string) {
	h.t.Helper()
	settledWithin(h.t, 3*time.Minute, fmt.Sprint("docker ", args, " to print ", want), func() (bool, string) {
		out, _ := h.run(args...)
		return regexp.MustCompile(want).MatchString(out), out
	})
}

// TestComposeCreatesNetwork runs one Compose file, which names only the driver, on two hosts.
func TestComposeCreatesNetwork(t *testing.T) {
	linktest.Need(t, "docker-compose")
	hosts := dockers(t, 2, nil)
	a, b := hosts[0], hosts[1]
	setUp(t, hosts)
	compose := func(h *dockerHost, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(within(t), "docker-compose", append([]string{"--host", "unix://" + h.Socket(), "-p", "shop", "-f", "-"}, args...)...)
		cmd.Stdin = strings.NewReader(fmt.Sprintf(`version: "3.5"
services:
  web: {image: box, command: [busybox, sh, -c, %q], healthcheck: {test: [CMD, busybox, test, "!", -e, /sick], interval: 2s, retries: 1}}
networks:
  default: {driver: %s, driver_opts: {com.docker.network.driver.mtu: "1400"}}
`, idle, h.Driver()))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("docker-compose %v on %s: %v\n%s", args, h.host.Name(), err, out)
		}
	}
	up := func(h *dockerHost, name string) {
		compose(h, "up", "--detach")
		answerWith(t, h.enter("shop_web"), name)
	}
	up(a, "a")
	a.prints("web ", "service", "ls")

	// Compose's label makes a container's own name a service, unless it comes from the image.
	a.docker("commit", "--pause=false", "shop_web_1", "copy")
	a.docker("run", "--detach", "--name", "web", "--network", "shop_default", "--network-alias", "web", "copy")
	a.sleeper("db", "--network", "shop_default", "--network-alias", "db", "--label", "com.docker.compose.service=db")
	a.prints(`"container": *"web"`, "endpoint", "ls", "-o", "json")
	a.prints(`db .* 1/1`, "service", "ls")
	a.prints(`web .* 1/1`, "service", "ls")
	a.docker("rm", "--force", "web", "db")

	if got := resolved(t, a.enter("shop_web"), dockerDNS, "web", dns.TypeA, 1)[0]; got != a.addressOf("shop_web_1", "shop_default") {
		t.Errorf("the only replica resolves its service to %s, which it cannot bind", got)
	}
	b.has("shop_default")
	up(b, "b")
	b.sleeper("client", "--network", "shop_default")
	client := b.enter("client")
	web := resolved(t, client, dockerDNS, "web", dns.TypeA, 1)[0] + ":80"
	spreads(t, client, web, "a", "b")
	b.shows("mtu 1350", "exec", "client", "busybox", "ip", "link", "show", "eth0")
	a.docker("run", "--rm", "--network", "shop_default", engine.Image, "busybox", "ping", "-c", "1", "-W", "10", "client") // its first lookup

	t.Log("a container with few ports mixes names that overlayd answers with names that Docker answers")
	b.sleeper("mixer", "--network", "shop_default", "--sysctl", "net.ipv4.ip_local_port_range=40000 40015")
	mixer := b.enter("mixer")
	for i := range 200 {
		resolved(t, mixer, dockerDNS, "mixer", dns.TypeA, 1)
		if got := resolved(t, mixer, dockerDNS, "web", dns.TypeA, 1)[0] + ":80"; got != web {
			t.Fatalf("lookup %d resolves the service to %s, want %s", i, got, web)
		}
	}
	b.docker("rm", "--force", "mixer")

	t.Log("a replica becomes unhealthy, and the project is recreated on the first host")
	a.docker("exec", "shop_web_1", "busybox", "touch", "/sick")
	spreads(t, client, web, "b")
	compose(a, "down")
	a.has("shop_default")
	up(a, "c")
	spreads(t, client, web, "b", "c")

	t.Log("a container on the worker takes the address of the service")
	taken := strings.TrimSuffix(web, ":80")
	b.sleeper("fixed", "--network", "shop_default", "--ip", taken)
	answerWith(t, b.enter("fixed"), "fixed")
	spreads(t, client, web, "fixed")
	spreads(t, client, resolved(t, client, dockerDNS, "web", dns.TypeA, 1)[0]+":80", "b", "c")
	b.docker("rm", "--force", "fixed")

	t.Log("a new service leaves the address of a container that has not started")
	a.ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--service-addresses")
	newReplica(t, a.member, "cache-1", "--alias", "cache")
	usual := regexp.MustCompile(`10\.42\.0\.\d+`).FindString(a.ctl("service", "ls"))
	a.ctl("network", "update", network, "--service-addresses=false")
	b.has(network)
	b.docker("create", "--name", "fixed", "--network", network, "--ip", usual, engine.Image, "busybox", "true")
	a.ctl("network", "update", network, "--service-addresses")
	settled(t, "the service to leave "+usual, func() (bool, string) {
		text := a.ctl("service", "ls")
		return strings.Contains(text, "10.42.0.") && !strings.Contains(text, usual), text
	})
	b.docker("start", "--attach", "fixed")
	b.docker("rm", "--force", "fixed")
	a.ctl("endpoint", "rm", network, "cache-1")
	a.ctl("network", "rm", network)

	t.Log("the second engine chooses a subnet that is free in the cluster")
	create := []string{"network", "create", "--driver", b.Driver()}
	b.docker(append(create, "--opt", "encrypted", "--internal", "Vault_1")...)
	a.prints(`(?s)vault-1.*encrypted:? +yes`, "network", "inspect", "Vault_1")
	a.shows("^true$", "network", "inspect", "--format", "{{.Internal}}", "Vault_1")
	b.denies(`option "encrypt" is unknown`, append(create, "--opt", "encrypt", "x")...)
	b.denies("such as 1450", append(create, "--opt", "com.docker.network.driver.mtu=large", "x")...)
	b.denies("overlaps with network shop_default", append(create, "--subnet", b.docker("network", "inspect", "--format", "{{(index .IPAM.Config 0).Subnet}}", "shop_default"), "x")...)
	b.denies("address of host h1", append(create, "--subnet", "192.0.2.0/24", "x")...)
	b.docker("network", "rm", "Vault_1")
	a.shows("^$", "network", "ls", "--quiet", "--filter", "name=Vault")

	t.Log("a stopped container keeps the network")
	b.docker("stop", "client")
	compose(b, "rm", "--stop", "--force")
	compose(a, "down")
	a.has("shop_default")
	b.docker("start", "client")
	b.docker("rm", "--force", "client")
	compose(b, "down")
	a.shows("^$", "network", "ls", "--quiet", "--filter", "name=shop")
	a.prints("^$", "network", "ls", "--quiet")
}

// TestStackNetworks has two stacks with published ports, and networks that cannot work.
//
//test:docker
func TestStackNetworks(t *testing.T) {
	hosts := dockers(t, 2, nil)
	a, b := hosts[0], hosts[1]
	setUpWithoutPlugin(t, a)
	setUp(t, hosts) // first, so that each node reports its plugin when it joins
	a.docker("swarm", "init", "--advertise-addr", a.address())
	b.docker("swarm", "join", "--token", a.docker("swarm", "join-token", "--quiet", "worker"), a.address())
	a.ctl("network", "create", "mesh", "--ingress", "--encrypted", "--subnet", "10.77.0.0/24")
	on(t, b.host, exec.Command("iptables", "-A", "FORWARD", "-j", "REJECT").Run) // as some distributions end that chain
	stack := func(name string, network []string, options ...string) {
		a.docker(append([]string{"network", "create", "--driver", "overlayd:swarm", name + "_net"}, network...)...)
		a.docker(slices.Concat([]string{"service", "create", "--detach", "--no-resolve-image", "--name", name, "--network", name + "_net", "--restart-condition", "none",
			"--constraint", "node.role==manager"}, options, []string{engine.Image, "busybox", "sh", "-c", idle})...)
	}
	stack("shop", []string{"--attachable"}, "--publish", "8001:80", "--publish", "8001:80/udp")
	stack("blog", []string{"--internal"}, "--publish", "8002:80", "--publish", "8002:80/udp", "--publish", "8004:82", "--publish", "8004:82/udp",
		"--label", ipv6Label+"=true", "--label", clientAddressLabel+"=true")
	stack("typo", []string{"--opt", "encrypt"})
	stack("clash", []string{"--subnet", "10.77.0.0/25"}, "--publish", "8003:80")
	shop, blog := a.enter("shop"), a.enter("blog")
	answerWith(t, shop, "shop")
	answerWith(t, blog, "blog")
	for _, h := range hosts {
		spreads(t, a.host, h.address()+":8001", "shop")
		spreads(t, h.host, "127.0.0.1:8002", "blog")
	}
	on(t, blog, func() error { linktest.Serve(t, 82); return nil })
	seesClient(t, meshClient(t, hosts), 8004) // the task has no default route
	on(t, b.host, func() error {              // nft can load what it saves
		const table = "table inet overlayd-nat\n"
		linktest.NFT(t, "delete "+table+linktest.NFT(t, "list "+table))
		return nil
	})
	spreads(t, a.host, b.address()+":8001", "shop")
	a.prints(`(?s)container shop\.1\..*(It should arrive|Nothing that was checked stops it)`, "explain", "203.0.113.9", b.address()+":8001")
	ingress := regexp.MustCompile(`10\.77\.0\.\d+`).FindString(a.ctl("service", "ps", "blog"))
	if got := whoIsAt(dialFrom(shop, "tcp", ingress+":80")); got == "blog" || ingress == "" {
		t.Errorf("a task reaches another stack at %s, on the ingress network", ingress)
	}
	a.shows(`option .*encrypt.* is unknown`, "service", "ps", "--no-trunc", "typo")
	a.enter("clash")
	a.prints(`clash_net\s+overlaps\s+with\s+network\s+mesh`, "doctor")
	a.prints(`typo_net`, "doctor")
	a.denies("already in use by service 'shop'", "service", "update", "--detach", "--publish-add", "8001:80", "blog")

	b.sleeper("client", "--network", "shop_net")
	client := b.enter("client")
	address := resolved(t, client, dockerDNS, "shop", dns.TypeA, 1)[0] + ":80"
	spreads(t, client, address, "shop")
	b.prints(`container shop\.1\.`, "explain", "client", "shop.1")

	t.Log("copies of a task are no replicas, whatever their labels and names")
	task := a.docker("ps", "--format", "{{.Names}}", "--filter", "name=shop.1")
	a.docker("commit", "--pause=false", task, "copy")
	a.docker("run", "--detach", "--name", "bridged", "copy")
	a.docker("run", "--detach", "--name", "attached", "--network", "shop_net", "copy")
	b.sleeper(task, "--network", "shop_net", "--label", "com.docker.swarm.service.name=shop", "--label", "com.docker.swarm.task.name="+task,
		"--label", "com.docker.swarm.task.id="+strings.TrimPrefix(task, "shop.1."))
	a.prints(`attached`, "endpoint", "ls", "-o", "json")
	b.prints(task, "endpoint", "ls", "--node", b.host.Name(), "-o", "json")
	if text := a.ctl("service", "ps", "shop"); strings.Contains(text, "bridged") || strings.Contains(text, "attached") || strings.Contains(text, " "+b.host.Name()+" ") {
		t.Errorf("the replicas are\n%s", text)
	}
	spreads(t, client, address, "shop")
	spreads(t, a.host, b.address()+":8001", "shop")
	a.docker("rm", "--force", "bridged", "attached")
	b.docker("rm", "--force", task)

	backup := t.TempDir() + "/backup"
	a.ctl("backup", backup)
	a.docker("service", "scale", "--detach", "shop=0")
	a.prints(`shop .*8001.* 0/0`, "service", "ls")
	a.ctl("restore", backup) // which has the ended task
	a.prints(`shop .*8001.* 0/0`, "service", "ls")
	spreads(t, client, address, "refused")
	settled(t, "the port to refuse", func() (bool, string) {
		got := whoIsAt(dialFrom(a.host, "tcp", b.address()+":8001"))
		return got == "refused", got
	})

	t.Log("a task drains before its node stops it")
	a.docker("service", "create", "--detach", "--no-resolve-image", "--name", "late", "--network", "shop_net", "--constraint", "node.role==worker",
		engine.Image, "busybox", "sh", "-c", idle)
	a.shows("^Running", "service", "ps", "--format", "{{.CurrentState}}", "late")
	a.prints(`late .* 1/1`, "service", "ls")
	on(t, b.host, exec.Command("iptables", "-I", "INPUT", "-p", "tcp", "--sport", "2377", "-j", "DROP").Run) // delays the Swarm's order
	a.docker("service", "scale", "--detach", "late=0")
	a.prints("Draining", "service", "ps", "late")
	on(t, b.host, exec.Command("iptables", "-D", "INPUT", "1").Run)

	b.docker("rm", "--force", "client")
	a.docker("service", "rm", "late", "shop", "blog", "typo", "clash")
	for _, name := range []string{"shop", "blog", "typo", "clash"} {
		a.shows("^"+name+"_net$|not found|No such", "network", "rm", name+"_net")
	}
	a.prints("^mesh\n$", "network", "ls", "--quiet")
	for _, h := range hosts {
		settled(t, "the rules to go", func() (ok bool, rules string) {
			on(t, h.host, func() error { rules = linktest.NFT(t, "list ruleset"); return nil })
			return !regexp.MustCompile(`ovh-\d`).MatchString(rules), rules // a rule for all gateway interfaces stays
		})
	}
}
