//go:build e2e

package interop

import (
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/bench/engine"
)

// TestSwarmAddresses gives a Swarm subnets that hosts and other networks use, and starts tasks on them while overlayd has no leader.
//
//test:docker
func TestSwarmAddresses(t *testing.T) {
	hosts := dockers(t, 3, nil)
	a, b, c := hosts[0], hosts[1], hosts[2]
	setUp(t, hosts[:2])
	a.docker("swarm", "init", "--advertise-addr", a.address())
	b.docker("swarm", "join", "--token", a.docker("swarm", "join-token", "--quiet", "worker"), a.address())
	stack := func(name, subnet, replicas string, options ...string) {
		a.docker(slices.Concat([]string{"network", "create", "--driver", "overlayd:swarm", "--attachable", "--subnet", subnet, name + "_net"}, options)...)
		a.docker("service", "create", "--detach", "--no-resolve-image", "--name", name, "--network", name+"_net", "--replicas", replicas,
			"--constraint", "node.role==worker", engine.Image, "busybox", "sh", "-c", idle)
		a.prints(name+` .*/`+replicas, "service", "ls")
	}
	address := func(from place, name string) string {
		return resolved(t, from, dockerDNS, name, dns.TypeA, 1)[0] + ":80"
	}

	t.Log("a network gets the subnet of a removed one whose last container is still there")
	create := []string{"network", "create", "--driver", "overlayd:swarm", "--subnet", "10.42.0.0/24"}
	a.docker(append(create, network)...)
	a.prints(network, "network", "ls")
	newReplica(t, a.member, "slow", "--ip", "10.42.0.9")
	a.docker("network", "rm", network)
	a.docker(append(create, "successor")...)
	a.prints(`still\s+in\s+use.*finish-upgrade`, "cluster", "status", "-o", "json")
	a.ctl("endpoint", "rm", network, "slow")
	a.prints("^successor\n$", "network", "ls", "--quiet")

	t.Log("a second manager joins from inside a subnet of the Swarm")
	stack("vault", "203.0.113.0/24", "0", "--opt", "encrypted")
	a.docker("service", "update", "--detach", "--no-resolve-image", "--publish-add", "8001:80", "--publish-add", "8001:80/udp", "vault")
	a.prints(`vault .*8001`, "service", "ls")
	a.prints(`version 4\n`, "cluster", "status")
	c.ctl("join", "--token", strings.TrimSpace(a.ctl("token", "show", "manager", "--quiet")), "--name", "h3", "--advertise", c.address(), a.address())
	a.prints(`version 5\n`, "cluster", "status")

	t.Log("a subnet contains the worker's address, and overlaps a network of overlayctl")
	a.ctl("network", "create", "blue", "--subnet", "198.51.100.128/25")
	stack("shop", "198.51.100.0/24", "1")
	task := b.enter("shop.1")
	answerWith(t, task, "first")
	const twin, onlyBlue = "198.51.100.130", "198.51.100.131"
	a.sleeper("client", "--network", "shop_net", "--ip", twin)
	client := a.enter("client")
	answerWith(t, client, "client")
	shop := address(client, "shop")
	spreads(t, client, shop, "first")
	newReplica(t, a.member, "twin", "--ip", twin)
	spreads(t, newReplica(t, b.member, "other", "--ip", onlyBlue), twin+":80", "twin")
	spreads(t, task, twin+":80", "client")
	if got := whoIsAt(dialFrom(task, "udp", onlyBlue+":80")); got == "other" {
		t.Error("a task reaches the other network in its subnet")
	}
	a.has("blue")
	a.denies("cannot be on both", "network", "connect", "blue", "client")

	t.Log("without a leader a task is replaced, and hosts get their first containers on a network")
	a.docker("network", "create", "--driver", a.Driver(), "local")
	b.has("local")
	b.sleeper("old", "--network", "local")
	a.prints(`"container": *"old"`, "endpoint", "ls", "-o", "json")
	c.kill()
	a.prints(`changes fail`, "cluster", "status")
	first := b.docker("ps", "--quiet", "--filter", "name=shop.1")
	a.docker("service", "update", "--detach", "--no-resolve-image", "--force", "shop")
	a.docker("service", "scale", "--detach", "vault=1")
	a.sleeper("guest", "--network", "vault_net")
	a.sleeper("new", "--network", "local")
	b.shows("^$", "ps", "--quiet", "--filter", "id="+first)
	answerWith(t, b.enter("shop.1"), "second")
	answerWith(t, b.enter("vault.1"), "vault")
	answerWith(t, a.enter("new"), "new")
	guest, old := a.enter("guest"), b.enter("old")
	works := func() {
		t.Helper()
		spreads(t, client, shop, "second")
		spreads(t, guest, address(guest, "vault"), "vault")
		spreads(t, c.host, a.address()+":8001", "vault")
		spreads(t, old, address(old, "new"), "new")
	}
	works()
	a.reaches("new", "old")

	t.Log("the daemons restart")
	open := pinned(t, client, "tcp", shop, "second")
	for _, h := range []*dockerHost{b, a} {
		h.kill()
		h.start()
		works()
	}

	t.Log("a leader is back")
	c.start()
	c.prints(`vault .* 1/1`, "service", "ls")
	c.prints(b.docker("ps", "--format", "{{.Names}}", "--filter", "name=shop.1"), "endpoint", "ls", "-o", "json")
	c.prints(`shop .* 1/1`, "service", "ls")
	c.prints(`"container": *"new"`, "endpoint", "ls", "-o", "json")
	works()
	if got := whoIsAt(open, nil); got != "second" {
		t.Errorf("a connection from the outage gets %q", got)
	}
	a.docker("service", "scale", "--detach", "vault=0")
	c.prints(`vault .* 0/0`, "service", "ls")
	a.docker("rm", "--force", "client", "guest", "new") // an engine that stops waits for the plugin to detach them
	b.docker("rm", "--force", "old")
	a.docker("service", "rm", "shop", "vault")
	b.shows("^$", "ps", "--all", "--quiet")
}
