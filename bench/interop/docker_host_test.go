//go:build e2e

package interop

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/engine"
	lab "github.com/overlayd/overlayd/bench/testbed"
)

// dockerHost is a lab host with its own Docker engine.
type dockerHost struct {
	*member
	*engine.Engine
}

// dockers starts an engine on each host, and overlayd as its driver.
func dockers(t *testing.T, n int, edit func(*lab.Scenario)) []*dockerHost {
	t.Helper()
	root(t)
	if err := engine.Missing(); err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	all, _ := places(t, lab.IPv4, n, edit)
	var out []*dockerHost
	for _, m := range all {
		e, err := engine.New()
		if err != nil {
			t.Fatal(err)
		}
		h := &dockerHost{m, e}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("log of dockerd on %s:\n%s", m.host.Name(), e.LogTail())
			}
			if err := e.Close(); err != nil {
				t.Error(err)
			}
		})
		m.more = h.drives()
		m.start()
		out = append(out, h)
	}
	var starts errgroup.Group
	for _, h := range out {
		starts.Go(func() error { return h.Start(within(t), h.host) })
	}
	if err := starts.Wait(); err != nil {
		t.Fatal(err)
	}
	return out
}

// drives is the part of a configuration that makes overlayd the driver of the engine.
func (h *dockerHost) drives() string {
	return fmt.Sprintf("docker:\n  plugin: %s\n  engine: %s\n", h.Plugin(), h.Socket())
}

func (h *dockerHost) startEngine() {
	h.t.Helper()
	if err := h.Start(within(h.t), h.host); err != nil {
		h.t.Fatal(err)
	}
}

// run is the docker command against the engine of this host.
func (h *dockerHost) run(args ...string) (string, error) { return h.Run(within(h.t), nil, args...) }

// docker is like run, but fails the test on error.
func (h *dockerHost) docker(args ...string) string {
	h.t.Helper()
	out, err := h.run(args...)
	if err != nil {
		h.t.Fatalf("%s: %v", h.host.Name(), err)
	}
	return out
}

// denies expects that docker fails, with these words for the user.
func (h *dockerHost) denies(want string, args ...string) {
	h.t.Helper()
	if out, err := h.run(args...); err == nil || !strings.Contains(out, want) {
		h.t.Errorf("docker %s: %q (%v) does not say %q", strings.Join(args, " "), out, err, want)
	}
}

// has waits until the engine has a network that was made in the cluster.
func (h *dockerHost) has(network string) {
	h.t.Helper()
	settled(h.t, "the network "+network+" in the engine of "+h.host.Name(), func() (bool, string) {
		out, err := h.run("network", "inspect", network)
		return err == nil, out
	})
}

// pid is the first process of a container.
func (h *dockerHost) pid(container string) int {
	h.t.Helper()
	pid, err := h.process(container)
	if err != nil {
		h.t.Fatal(err)
	}
	return pid
}

// shim is the process of containerd that is the parent of a container.
func (h *dockerHost) shim(container string) int {
	h.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", h.pid(container)))
	if err != nil {
		h.t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(status), "\nPPid:")
	var parent int
	if _, err := fmt.Sscan(rest, &parent); err != nil || parent <= 1 {
		h.t.Fatalf("%s has no shim; the status of its process is\n%s", container, status)
	}
	return parent
}

func (h *dockerHost) process(container string) (int, error) {
	out, err := h.run("inspect", "--format", "{{.State.Pid}}", container)
	if err != nil {
		return 0, err
	}
	if pid, err := strconv.Atoi(out); err == nil && pid > 1 {
		return pid, nil
	}
	return 0, fmt.Errorf("%s has the process %q", container, out)
}

// killContainer ends a container without telling the engine, and waits until that has seen it.
func (h *dockerHost) killContainer(container string) error {
	pid, err := h.process(container)
	if err == nil {
		err = unix.Kill(pid, unix.SIGKILL)
	}
	if err == nil {
		_, err = h.run("wait", container)
	}
	return err
}

// sleeper starts a container that waits, and ends at once when it is told to.
func (h *dockerHost) sleeper(name string, options ...string) {
	h.t.Helper()
	args := append([]string{"run", "--detach", "--name", name}, options...)
	h.docker(append(args, engine.Image, "busybox", "sh", "-c", "trap exit TERM; while :; do busybox sleep 1000 & wait; done")...)
}

// reaches waits until a container of this engine gets an answer from an address or name.
func (h *dockerHost) reaches(container, to string) {
	h.t.Helper()
	settled(h.t, container+" to reach "+to, func() (bool, string) {
		out, err := h.run("exec", container, "busybox", "ping", "-c", "1", "-W", "1", to)
		return err == nil, out
	})
}

// addressOf returns a container's address on a network, according to the engine.
func (h *dockerHost) addressOf(container, network string) string {
	h.t.Helper()
	return h.docker("inspect", "--format", fmt.Sprintf("{{(index .NetworkSettings.Networks %q).IPAddress}}", network), container)
}

// agreed waits until the engines and the cluster agree on the addresses in the given Docker networks, and returns them.
func agreed(t *testing.T, hosts []*dockerHost, networks ...string) []string {
	t.Helper()
	var known []string
	settled(t, "the engines and the cluster to agree on what there is", func() (bool, string) {
		var used []string
		known = nil
		for _, h := range hosts {
			for _, n := range networks {
				out, err := h.run("network", "inspect", n)
				if err != nil {
					continue // a Swarm network exists only on nodes that use it
				}
				var there []struct {
					Containers map[string]struct{ IPv4Address string }
				}
				if err := json.Unmarshal([]byte(out), &there); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
				for _, c := range there[0].Containers {
					if p, err := netip.ParsePrefix(c.IPv4Address); err == nil {
						used = append(used, p.Addr().String())
					}
				}
			}
		}
		var cluster struct{ Endpoints []end }
		if err := json.Unmarshal([]byte(hosts[0].ctl("endpoint", "ls", "-o", "json")), &cluster); err != nil {
			t.Fatal(err)
		}
		for _, e := range cluster.Endpoints {
			if !e.Host {
				known = append(known, e.Ips...)
			}
		}
		slices.Sort(used)
		slices.Sort(known)
		return slices.Equal(used, known) && len(slices.Compact(slices.Clone(used))) == len(used),
			fmt.Sprintf("the engines have %v, the cluster %v", used, known)
	})
	return known
}
