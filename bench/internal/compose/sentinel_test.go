//go:build e2e

package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
)

// sentinelServices names the first master by its service. Sentinel learns the addresses of replicas from their master. If the name has
// another address than the container, it counts one server twice, and later makes it a replica of itself.
const sentinelServices = `
services:
  one:
    image: redis
    command: redis-server --protected-mode no --dir /tmp --repl-diskless-sync-delay 0
  two:
    image: redis
    command: redis-server --protected-mode no --dir /tmp --repl-diskless-sync-delay 0 --replicaof one 6379
  sentinel:
    image: redis
    command:
      - sh
      - -ec
      - |
        echo sentinel resolve-hostnames yes >/tmp/sentinel.conf
        echo sentinel monitor cache one 6379 1 >>/tmp/sentinel.conf
        exec redis-server /tmp/sentinel.conf --sentinel`

// redis is a server or a Sentinel.
type redis struct {
	host      *host
	container string
	port      int
}

func failOverTwice(t *testing.T, first, second *host, network string) {
	p := first.newProject("cache", withNetwork(sentinelServices, network))
	master, replica := redis{first, p.container("one"), 6379}, redis{second, p.container("two"), 6379}
	sentinel := redis{first, p.container("sentinel"), 26379}
	for _, r := range []redis{master, replica, sentinel} {
		r.host.showLogsOnFailure(r.container)
	}
	first.up(p, "one")
	second.awaitNetwork(p)
	second.up(p, "two")
	first.up(p, "sentinel")
	sentinel.awaitRoles(master, replica)

	for failover := 1; failover <= 2; failover++ {
		if answer := sentinel.ask("sentinel failover cache"); answer[0] != "OK" {
			t.Fatalf("Sentinel refuses failover %d: %s", failover, answer)
		}
		master, replica = replica, master
		sentinel.awaitRoles(master, replica)

		announced := sentinel.ask("sentinel get-master-addr-by-name cache")[0]
		key := fmt.Sprint("failover-", failover)
		if answer := first.Sh("docker exec %s redis-cli -h %s set %s done", sentinel.container, announced, key); answer != "OK" {
			t.Fatalf("after failover %d, a write to the master at %s gets: %s", failover, announced, answer)
		}
		replica.host.Until("docker exec %s redis-cli get %s | grep done", replica.container, key)
	}
}

// ask returns the lines of the answer, or those of the error. There is at least one.
func (r redis) ask(command string) []string {
	out, _ := r.host.Try("docker exec %s redis-cli -p %d %s", r.container, r.port, command)
	return strings.Split(out, "\n")
}

// awaitRoles waits until a Sentinel and both servers agree.
func (r redis) awaitRoles(master, replica redis) {
	r.host.t.Helper()
	replicaAddress := replica.host.containerAddress(replica.container)
	rig.Await(r.host.t, master.container+" to be the master of "+replica.container, func() error {
		replicas := r.ask("sentinel replicas cache")
		if known := values(replicas, "ip"); !slices.Equal(known, []string{replicaAddress}) {
			return fmt.Errorf("the replicas are %s for Sentinel, want only %s", known, replicaAddress)
		}
		if !slices.Equal(values(replicas, "master-link-status"), []string{"ok"}) {
			return fmt.Errorf("the replica is not connected for Sentinel: %s", replicas)
		}
		watched := r.ask("sentinel master cache")
		settled := slices.Equal(values(watched, "flags"), []string{"master"})
		if !settled || !slices.Equal(values(watched, "runid"), []string{master.runID()}) {
			return fmt.Errorf("another server is the master for Sentinel, or a failover runs: %s", watched)
		}
		if role := master.ask("role"); role[0] != "master" || !slices.Contains(role, replicaAddress) {
			return fmt.Errorf("the master's role is %s", role)
		}
		if role := replica.ask("role"); role[0] != "slave" || !slices.Contains(role, "connected") {
			return fmt.Errorf("the replica's role is %s", role)
		}
		return nil
	})
}

// runID identifies a server, whatever address it is known by.
func (r redis) runID() string {
	for _, line := range r.ask("info server") {
		if id, ok := strings.CutPrefix(line, "run_id:"); ok {
			return strings.TrimSpace(id)
		}
	}
	return "unknown"
}

// values returns the lines that follow a key in an answer of Sentinel.
func values(answer []string, key string) (all []string) {
	for i, line := range answer[:len(answer)-1] {
		if line == key {
			all = append(all, answer[i+1])
		}
	}
	return all
}
