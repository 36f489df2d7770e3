//go:build e2e

package swarm

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	replicas = 2
	// requests from each place miss one of two backends once in 8 million times.
	requests = 24
)

// deploy starts web, whose tasks answer with their IDs, and a client on each node.
func (s *swarm) deploy() {
	const common = "service create --detach --no-resolve-image --network shop --stop-signal KILL --restart-delay 1s"
	s.docker("network create --driver overlayd:swarm shop")
	s.docker("%s --name web --replicas %d --publish 8080:80 --hostname '{{.Task.ID}}' box busybox httpd -f -h /etc", common, replicas)
	s.docker("%s --name client --mode global box busybox sleep 1d", common)
}

// agree waits until the cluster has the Swarm's nodes and roles, and the addresses of those that run. others are members outside the
// Swarm, each as "NAME ROLE".
func (s *swarm) agree(others ...string) {
	s.t.Helper()
	overdue := time.Now().Add(rig.Patience() / 3)
	rig.Await(s.t, "both lists of nodes to agree", func() error {
		out, err := s.managers()[0].Try("docker node ls --format '{{.Hostname}} {{if .ManagerStatus}}manager{{else}}worker{{end}}'")
		states, _ := s.managers()[0].Try("docker node ls --format '{{.Hostname}} {{.Status}}'")
		for _, h := range s.hosts {
			if !strings.Contains(states, h.Name+" Ready") {
				if h.returning && time.Now().After(overdue) {
					s.restartStuckEngine(h)
				}
				return fmt.Errorf("%s runs, and the Swarm has\n%s", h.Name, states)
			}
			if err == nil {
				err = s.hasNodes(h, slices.Sorted(slices.Values(append(strings.Split(out, "\n"), others...))))
			}
		}
		return err
	})
	for _, h := range s.hosts {
		h.returning = false
	}
}

// restartStuckEngine restarts the dockerd of a rebooted host that has registered with the Swarm and is still listed as down. It does so
// once for each boot, so that a lasting fault still fails the test.
//
// That is a race in the Swarm's leader, in which no network driver has a part. A node registers again after a reboot, and its old
// session expires while the leader writes the state ready. The leader then writes down, and only the next registration corrects that.
func (s *swarm) restartStuckEngine(h *host) {
	local, _ := h.Try("docker info -f '{{.Swarm.LocalNodeState}}'") // an error differs from the wanted text
	listed, _ := s.managers()[0].Try("docker node inspect -f '{{.Status.State}}: {{.Status.Message}}' %s", h.Name)
	if local != "active" || !strings.HasPrefix(listed, "down: heartbeat failure") {
		return
	}
	s.t.Logf("restarting dockerd on %s, which has registered and is listed as %q", h.Name, listed)
	h.StopDocker()
	h.StartDocker(s.enginePrefix)
	h.returning = false
}

func (s *swarm) hasNodes(h *host, want []string) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	daemon := api.NewClient(h.Path("/run/overlayd/overlayd.sock"))
	defer daemon.Close()
	res, err := daemon.ListNodes(ctx, &overlaydv1.ListNodesRequest{})
	var got, managers []string
	for _, n := range res.GetNodes() {
		if got = append(got, n.Name+" "+n.Role); n.Role == api.RoleManager {
			managers = append(managers, n.Name)
		}
		i := slices.IndexFunc(s.hosts, func(x *host) bool { return x.Name == n.Name })
		if i >= 0 && (n.Status != api.NodeReady || !slices.Equal(n.Addresses, []string{s.hosts[i].address()})) {
			return fmt.Errorf("%s runs at %s, and %s has %v", n.Name, s.hosts[i].address(), h.Name, n)
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		return fmt.Errorf("the Swarm has %q, and %s has %q (%v)", want, h.Name, got, err)
	}
	view, err := daemon.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{})
	if raft := view.GetRaft(); h.manager && (raft.GetLeader() == "" || !slices.Equal(raft.Voters, managers)) {
		return fmt.Errorf("the managers are %v, and Raft on %s has %v (%v)", managers, h.Name, raft, err)
	}
	return nil
}

// serves waits until all requests reach exactly the tasks that the Swarm wants running: by the service's name on each node, and by
// each node's published port.
func (s *swarm) serves() {
	s.t.Helper()
	rig.Await(s.t, "requests to reach the wanted tasks", func() error {
		s.killDismantled()
		tasks, err := s.managers()[0].Try("docker service ps web client --no-trunc --filter desired-state=running --format '{{.Name}} {{.ID}} {{.Node}} {{.CurrentState}} {{.Error}}'")
		want, clients := map[string]bool{}, map[string]string{}
		for line := range strings.Lines(tasks) {
			switch f := strings.Fields(line); {
			case len(f) < 4 || f[3] != "Running" || !slices.ContainsFunc(s.hosts, func(h *host) bool { return h.Name == f[2] && !h.drained }):
			case strings.HasPrefix(f[0], "web"):
				want[f[1]] = true
			default:
				clients[f[2]] = f[0] + "." + f[1]
			}
		}
		if len(want) != replicas || slices.ContainsFunc(s.hosts, func(h *host) bool { return !h.drained && clients[h.Name] == "" }) {
			return fmt.Errorf("the tasks are (%v)\n%s", err, tasks)
		}
		for _, h := range s.hosts {
			if got := h.published(); !maps.Equal(got, want) {
				return fmt.Errorf("the port of %s leads to %v, and the tasks are\n%s", h.Name, got, tasks)
			}
			if h.drained {
				continue
			}
			out, err := h.Try("docker exec %s busybox sh -ec 'for i in $(busybox seq %d); do busybox timeout 3 busybox wget -qO- http://web/hostname; done' | sort -u", clients[h.Name], requests)
			if err != nil || !slices.Equal(slices.Sorted(strings.FieldsSeq(out)), slices.Sorted(maps.Keys(want))) {
				return fmt.Errorf("the client on %s reaches %q (%v), and the tasks are\n%s", h.Name, out, err, tasks)
			}
		}
		return nil
	})
}

// dismantled matches dockerd's log line about a running container that it has cleaned up as if it had exited.
var dismantled = regexp.MustCompile(`cleanup: failed to delete container from containerd: cannot delete running task (\w+)`)

// killDismantled lets the Swarm replace the victims of a race in Docker 28, in which no network driver has a part.
//
// The engine removes a network with its last old task, as after a reboot. A new task that starts just then fails, and the engine starts
// it again. If the exit event of the first attempt comes late, the engine takes all interfaces and the root from the running container.
func (s *swarm) killDismantled() {
	for _, h := range s.hosts {
		log, err := os.ReadFile(filepath.Join(s.dir, h.Name+".log"))
		linktest.Must(s.t, err)
		for _, match := range dismantled.FindAllSubmatch(log, -1) {
			_, err := h.Try("docker kill %s", match[1]) // it fails once the container has ended
			if err == nil {
				s.t.Logf("killed the container %.12s on %s, which Docker had cleaned up while it ran", match[1], h.Name)
			}
		}
	}
}

// published returns the answers at the host's port, up to the first error.
func (h *host) published() map[string]bool {
	got, client := map[string]bool{}, http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for range requests {
		res, err := client.Get("http://" + h.address() + ":8080/hostname")
		if err != nil {
			got[err.Error()] = true
			break
		}
		body, _ := io.ReadAll(res.Body) // a short answer differs from all IDs
		res.Body.Close()
		got[strings.TrimSpace(string(body))] = true
	}
	return got
}
