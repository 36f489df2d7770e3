//go:build e2e

package swarm

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const migrate = "overlayctl docker migrate "

// migration runs the command without the time limit of host.try, and requires its exit code and some words.
func (s shop) migration(h *host, args string, code string, words ...string) string {
	s.t.Helper()
	out, _ := rig.Try(migrate+args+" </dev/null && echo exit 0 || echo exit $?", strings.Fields(h.Prefix()+"timeout 900")...)
	s.t.Logf("%s%s\n%s", migrate, args, out)
	for _, word := range append(words, "exit "+code) {
		if !strings.Contains(out, word) {
			s.t.Fatalf("the output lacks %q", word)
		}
	}
	return out
}

// killAt kills a migration when it prints a line.
func (s shop) killAt(h *host, args, line string) {
	s.t.Helper()
	h.Sh("%s--yes %s >/run/migrate.log 2>&1 & echo $! >/run/migrate.pid", migrate, args)
	h.Until("grep -F '%s' /run/migrate.log || { cat /run/migrate.log; exit 1; }", line)
	s.t.Logf("%s%s, killed\n%s", migrate, args, h.Sh("kill -9 $(cat /run/migrate.pid); cat /run/migrate.log"))
}

// awaitPlan waits until the nodes have reported their plugins.
func (s shop) awaitPlan() { s.hosts[0].Until(migrate + "--dry-run") }

func (s shop) specs() string {
	return s.docker("service inspect -f '{{json .Spec}}' $(docker service ls -q) | sort")
}

// namedSpecs is specs with the names of the networks in place of their IDs.
func (s shop) namedSpecs() string {
	const names = "docker network ls --no-trunc --filter scope=swarm --format 's/{{.ID}}/{{.Name}}/g'"
	return s.docker(`service inspect -f '{{json .Spec}}' $(docker service ls -q) | sed "$(%s)" | sort`, names)
}

// redeployChangesNothing deploys the stacks with the changes that the command prints.
func (s shop) redeployChangesNothing(networks string) {
	s.t.Helper()
	var plan struct {
		Steps  []any
		Stacks []struct{ Stack, YAML string }
	}
	linktest.Must(s.t, json.Unmarshal([]byte(s.hosts[0].Sh("%s--dry-run -o json %s", migrate, networks)), &plan))
	if len(plan.Steps) > 0 || len(plan.Stacks) == 0 {
		s.t.Fatalf("the plan after the migration is %+v", plan)
	}
	const tasks = "service ps -q --filter desired-state=running $(docker service ls -q) | sort"
	specs, before := s.specs(), s.docker(tasks)
	for _, x := range plan.Stacks {
		s.write("change.yaml", "version: \"3.8\"\n"+x.YAML)
		s.deployStack(x.Stack, "change.yaml")
	}
	s.converged()
	if now := s.specs(); now != specs || s.docker(tasks) != before {
		s.t.Fatalf("the deployment has replaced tasks, or changed the specs from\n%s\nto\n%s", specs, now)
	}
}

// isAsBefore requires the original specs, and no twin.
func (s shop) isAsBefore(specs string) {
	s.t.Helper()
	if now := s.specs(); now != specs {
		s.t.Fatalf("the specs were\n%s\nand are\n%s", specs, now)
	}
	s.hosts[0].Until("[ -z \"$(docker network ls -q --filter name=-overlayd)\" ]")
}

// TestMigrate moves one network with a service and two containers to overlayd and back, on one host.
//
//test:docker
func TestMigrate(t *testing.T) {
	s := newShop(t, 1)
	h := s.hosts[0]
	s.migration(h, "--yes edge", "1", "overlayctl docker setup", "nothing was changed")
	s.setUpAll()
	s.deployStack("shop")
	const (
		run     = "docker run -d --stop-timeout 0 --name %s --network %s shop busybox sleep 1d"
		request = "for c in created connected; do docker exec $c busybox wget -qO /dev/null http://web/large; done"
	)
	h.Sh(run, "created", "edge")
	h.Sh(run+"; docker network connect edge connected", "connected", "bridge")
	h.Until(request)
	s.converged()
	original := s.specs()
	s.awaitPlan()
	s.migration(h, "edge", "1", "only replica: shop_web", "--in-place", "pass --yes")
	s.isAsBefore(original)

	s.killAt(h, "edge", "Attaching shop_web")
	s.migration(h, "--yes edge", "0", "All tasks answer on edge-overlayd", "traefik.docker.network: edge-overlayd",
		"The container created was created on edge")
	h.Sh(request)
	h.Sh("docker rm -f created; "+run, "created", "edge-overlayd") // as the warning says
	s.docker("network rm edge")                                    // it fails while anything uses the network
	h.Sh("docker restart created connected")
	h.Until(request)
	s.redeployChangesNothing("edge")

	code, outcome := "1", "has left edge-overlayd on overlayd"
	if h.engineOlderThan(24, 0, 7) { // there a container can leave the network on which it was created
		code, outcome = "0", "The services are back on Docker's overlay."
	}
	s.migration(h, "--yes --rollback", code, "Created the network edge.", "create it again", outcome)
	h.Sh(request)
	h.Sh("docker service inspect -f '{{.Spec.Labels}}' shop_web | grep -F 'traefik.docker.network:edge]'")
}
