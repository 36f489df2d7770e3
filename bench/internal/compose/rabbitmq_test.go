//go:build e2e

package compose

import (
	"slices"
	"strings"
	"testing"
)

// rabbitServices sets no hostname, so the nodes know each other by the short IDs of their containers.
const rabbitServices = `
services:
  one: &node
    image: rabbitmq
    environment:
      # Erlang's schedulers would spin on the cores that other tests need.
      ERL_FLAGS: +S 1 +sbwt none +sbwtdcpu none +sbwtdio none
  two: *node`

func clusterByHostNames(t *testing.T, first, second *host, network string) {
	p := first.newProject("queue", withNetwork(rabbitServices, network))
	one, two := p.container("one"), p.container("two")
	first.showLogsOnFailure(one)
	second.showLogsOnFailure(two)
	nodeOne := first.startRabbit(p, "one")
	second.awaitNetwork(p)
	nodeTwo := second.startRabbit(p, "two")
	first.awaitRabbit(one)
	second.awaitRabbit(two)

	second.Sh("docker exec %s sh -ec 'rabbitmqctl stop_app; rabbitmqctl join_cluster %s; rabbitmqctl start_app'", two, nodeOne)

	// A new virtual host is a transaction on all nodes. The command for it also makes the first host look up the second node.
	first.Sh("docker exec %s rabbitmqctl --node %s add_vhost orders", one, nodeTwo)
	if listed := first.Sh("docker exec %s rabbitmqctl list_vhosts", one); !slices.Contains(strings.Fields(listed), "orders") {
		t.Errorf("%s does not have the virtual host that %s has added:\n%s", nodeOne, nodeTwo, listed)
	}
	running := first.Sh("docker exec %s rabbitmqctl eval 'rabbit_nodes:all_running().'", one)
	if !strings.Contains(running, nodeOne) || !strings.Contains(running, nodeTwo) {
		t.Errorf("the running nodes are %s, want %s and %s", running, nodeOne, nodeTwo)
	}
}

// startRabbit returns the name of the service's node.
func (h *host) startRabbit(p project, service string) (node string) {
	h.t.Helper()
	for {
		h.up(p, service)
		id := h.Sh("docker inspect --format '{{slice .Id 0 12}}' %s", p.container(service))
		if strings.ContainsAny(id, "abcdef") {
			return "rabbit@" + id
		}
		// One ID in 280 has only digits. Erlang cannot resolve such a name, even on the bridge.
		h.Sh("docker rm --force %s", id)
	}
}

// awaitRabbit reads the log, because each call of rabbitmqctl starts an Erlang node.
func (h *host) awaitRabbit(container string) {
	h.t.Helper()
	h.Until("docker logs %s 2>&1 | grep 'Starting broker.*completed'", container)
}
