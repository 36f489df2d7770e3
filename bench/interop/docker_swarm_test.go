//go:build e2e

package interop

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/internal/programtest"
)

// TestSwarm runs services of a Swarm on a network of the cluster: tasks on three nodes find each other by the name of the service,
// also when it is scaled, a node is drained and the leader of the Swarm is lost.
//
//test:docker
func TestSwarm(t *testing.T) {
	hosts := dockers(t, 3, nil)
	all := []*member{hosts[0].member, hosts[1].member, hosts[2].member}
	join(t, all, 1)
	swarm(t, hosts)
	if _, err := programtest.Path("overlayd-swarm"); err != nil { // overlayctl looks for it in its own folder
		t.Fatal(err)
	}
	for _, h := range hosts {
		for range 2 { // the second time there is nothing to do
			h.ctl("docker", "install-swarm-plugin", "--engine", h.Socket(), "--driver", h.Plugin())
		}
	}
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	const services = network + "_swarm"
	for _, h := range hosts {
		settled(t, "the network in the Swarm, as seen by "+h.host.Name(), func() (bool, string) {
			out, err := h.run("network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}")
			return err == nil && strings.Contains(out, "blue "+h.Driver()+" local\nblue_settings null local\nblue_swarm overlayd/net:1 swarm"), out // as in docs/reference/docker.md
		})
	}
	// A node reports a new plugin within 20 s. The scheduler would give all tasks to the first one that does.
	for _, h := range hosts {
		settled(t, "the Swarm to know the plugin of "+h.host.Name(), func() (bool, string) {
			out := h.docker("node", "inspect", "--format", "{{.Description.Engine.Plugins}}", "self")
			return strings.Contains(out, "overlayd/net:1"), out
		})
	}
	hosts[1].docker("service", "create", "--detach", "--no-resolve-image", "--name", "web", "--network", services, "--replicas", "3",
		engine.Image, "busybox", "sh", "-c", "trap exit TERM; while :; do busybox sleep 1000 & wait; done")
	found(t, hosts, 3)
	hosts[0].docker("run", "--rm", "--network", services, engine.Image, "busybox", "ping", "-c", "1", "-W", "5", "tasks.web")
	if os.Getenv(soakEnv) != "" {
		hosts[1].docker("service", "create", "--detach", "--name", "greeter", "--network", services, "--constraint", "node.hostname==h3",
			"--publish", "mode=host,published=8080,target=80", "--stop-signal", "KILL", engine.Image, "busybox", "httpd", "-f", "-h", "/etc")
		settled(t, "a port that a task publishes on its host", func() (bool, string) {
			out, err := hosts[0].run("run", "--rm", "--network", "host", engine.Image, "busybox", "wget", "-qO-", "http://"+hosts[2].address()+":8080/hosts")
			return err == nil && strings.Contains(out, "10.42.0."), fmt.Sprint(out, err)
		})
		hosts[1].docker("service", "rm", "greeter")
	}
	hosts[1].docker("service", "scale", "--detach", "web=5")
	found(t, hosts[2:], 5)
	hosts[1].docker("node", "update", "--availability", "drain", "h3")
	found(t, hosts[1:2], 5)

	// h1 made the Swarm and leads it.
	hosts[1].docker("node", "update", "--availability", "active", "h3")
	if err := hosts[0].Kill(); err != nil {
		t.Fatal(err)
	}
	found(t, hosts[1:], 5)
	hosts[0].startEngine()
	hosts[1].docker("service", "rm", "web")
	settled(t, "the tasks to give their addresses back", func() (bool, string) {
		left := agreed(t, hosts, services)
		return len(left) == 0, fmt.Sprint(left)
	})
	hosts[0].ctl("network", "rm", network)
	settled(t, "the Swarm to lose the network", func() (bool, string) {
		out := hosts[1].docker("network", "ls", "--format", "{{.Name}}")
		return !strings.Contains(out, network), out
	})
}

// found waits until a task on each host resolves the service name to want addresses and reaches them all.
func found(t *testing.T, hosts []*dockerHost, want int) {
	t.Helper()
	const ask = `n=0
for a in $(busybox nslookup web 127.0.0.11 | busybox sed -n 's/^Address: \(10[.]42[.]0[.][0-9]*\)$/\1/p' | busybox sort -u); do
	busybox ping -c 1 -W 1 $a >/dev/null && n=$((n + 1)) || echo $a does not answer
done
echo $n tasks`
	// Docker's own timers take up to a minute to elect a leader, mark the old one's node as down and replace its tasks.
	const patience = 3 * time.Minute
	for _, h := range hosts {
		settledWithin(t, patience, fmt.Sprintf("%d tasks to be found from %s", want, h.host.Name()), func() (bool, string) {
			tasks, err := h.run("ps", "--quiet", "--filter", "label=com.docker.swarm.service.name=web")
			if err != nil || tasks == "" {
				return false, fmt.Sprint("no task runs here: ", err)
			}
			out, err := h.run("exec", lines(tasks)[0], "busybox", "sh", "-c", ask)
			return err == nil && out == fmt.Sprintf("%d tasks", want), out
		})
	}
}

// swarm makes a Swarm of all hosts, as managers.
func swarm(t *testing.T, hosts []*dockerHost) {
	t.Helper()
	first := hosts[0]
	first.docker("swarm", "init", "--advertise-addr", first.address())
	token := first.docker("swarm", "join-token", "--quiet", "manager")
	for _, h := range hosts[1:] {
		h.docker("swarm", "join", "--advertise-addr", h.address(), "--token", token, first.address())
	}
}
