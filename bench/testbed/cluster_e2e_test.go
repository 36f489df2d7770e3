//go:build e2e

package testbed

import (
	"bytes"
	"context"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gopkg.in/yaml.v3"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/vtep/link"
)

// long returns a context with enough time for elections on a busy machine.
func long(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func clusterScenario(t *testing.T, change func(*Scenario)) Scenario {
	t.Helper()
	sc, err := Load("cluster")
	if err != nil {
		t.Fatal(err)
	}
	sc.Name = "test-" + newID()
	if change != nil {
		change(&sc)
	}
	return sc
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// witness records a running lab's resources, to check later that none is left.
type witness struct {
	state     *state
	processes []process // in any of the namespaces
	hosts     []uint64  // the IDs of the namespaces, as sandboxes have them
}

// witnessOf reads a lab's state file, which may be incomplete during startup.
func witnessOf(t *testing.T, sc Scenario) *witness {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(Root, sc.Name+"*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("the lab is in %v, %v", dirs, err)
	}
	s, err := readState(dirs[0])
	if err != nil || s == nil {
		t.Fatalf("the state of the lab: %+v, %v", s, err)
	}
	w := &witness{state: s}
	var inodes []uint64
	for _, ns := range s.Namespaces {
		if inode, err := namespaceInode(ns.NetNS); err == nil {
			inodes = append(inodes, inode)
		}
		if n, err := link.OpenNamespace(ns.NetNS); err == nil {
			w.hosts = append(w.hosts, n.ID())
			n.Close()
		}
	}
	w.processes = inside(inodes)
	return w
}

// sandboxes counts the hosts' sandboxes.
func (w *witness) sandboxes(t *testing.T) int {
	t.Helper()
	n := 0
	for _, host := range w.hosts {
		vnis, err := link.Sandboxes(host)
		if err != nil {
			t.Error(err)
		}
		n += len(vnis)
	}
	return n
}

func (w *witness) nothingLeft(t *testing.T) {
	t.Helper()
	nothingLeft(t, w.state)
	if n := w.sandboxes(t); n > 0 {
		t.Errorf("%d sandboxes are still there", n)
	}
	for _, p := range w.processes {
		if p.alive() {
			t.Errorf("process %d still runs in one of the namespaces", p.PID)
		}
	}
}

// TestClusterDemo is "make lab".
func TestClusterDemo(t *testing.T) {
	root(t)
	path, sc := clusterFile(t)
	var out bytes.Buffer
	var seen *witness
	cmd := exec.CommandContext(long(t), programsOf(t).Overlayctl, "lab", "run", path)
	cmd.Stdout = writerFunc(func(b []byte) (int, error) {
		if seen == nil && bytes.Contains(b, []byte("kill -KILL")) {
			if seen = witnessOf(t, sc); seen.sandboxes(t) != 5 || len(seen.state.Processes) != 5 || len(seen.state.Namespaces) != 11 {
				t.Errorf("5 hosts have %d sandboxes, %d daemons, and there are namespaces %v", seen.sandboxes(t), len(seen.state.Processes), seen.state.Namespaces)
			}
		}
		return out.Write(b)
	})
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	for _, want := range []string{
		"h1      overlayd --data-dir DIR --socket SOCK\n",
		"h1      overlayctl --socket SOCK init --advertise 192.0.2.1\n",
		"h1      overlayctl --socket SOCK token show manager --quiet\n",
		"h2      overlayctl --socket SOCK join --token TOKEN --advertise 192.0.2.17 192.0.2.1:7789\n",
		"h5      overlayctl --socket SOCK network create blue --subnet 10.42.0.0/24\n",
		"--name c1 --ip 10.42.0.10\n",
		"saw answers in 20", "50 MB and 50 MB", "another leader than h", "5 of 5 pings", "c1 to be reached again",
		"datagrams arrive, 0 damaged, 0 duplicated", "All 12 checks passed",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in what is shown", want)
		}
	}
	hasReadmeExcerpt(t, out.String())
	if strings.Contains(out.String(), "OVLTKN") {
		t.Error("a token is shown")
	}
	if t.Failed() {
		t.Log(out.String())
	}
	if seen == nil {
		t.Fatal("nobody was killed")
	}
	seen.nothingLeft(t)
}

// hasReadmeExcerpt expects the lines that the README shows of `make lab`, in their order and with any numbers.
func hasReadmeExcerpt(t *testing.T, output string) {
	t.Helper()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	excerpt := regexp.MustCompile("(?s)`make lab` prints.*?```text\n(.*?)```").FindSubmatch(readme)
	if excerpt == nil {
		t.Fatal("README.md shows no output of make lab")
	}
	number := regexp.MustCompile(`\d+([.,]\d+)*`)
	rest := number.ReplaceAllString(output, "N")
	for line := range strings.Lines(string(excerpt[1])) {
		_, after, found := strings.Cut(rest, number.ReplaceAllString(line, "N"))
		if !found {
			t.Errorf("README.md shows %q, which the lab does not print there", line)
			return
		}
		rest = after
	}
}

// TestClusterRefused makes the cluster reject a request midway through the setup.
func TestClusterRefused(t *testing.T) {
	root(t)
	sc := clusterScenario(t, func(sc *Scenario) {
		sc.Hosts[1].Cluster, sc.Hosts[2].Cluster = Worker, Worker
		sc.Networks[0].Endpoints[2].IP = []netip.Addr{netip.MustParseAddr("10.42.0.10")} // duplicates the first endpoint's address
	})
	var told []string
	var seen *witness
	sandboxes := 0
	o := programsOf(t)
	o.Tell = func(host, command string) {
		if told = append(told, host+" "+command); strings.Contains(command, "--name c3") {
			seen = witnessOf(t, sc)
			sandboxes = seen.sandboxes(t)
		}
	}
	_, err := Up(long(t), sc, o)
	if err == nil || !strings.Contains(err.Error(), "endpoint add blue") || !strings.Contains(err.Error(), "10.42.0.10") || strings.Contains(err.Error(), "\n") {
		t.Errorf("got %v, want the command and why it was refused, in one line", err)
	}
	if seen == nil || sandboxes != 2 || len(seen.state.Endpoints) != 2 {
		t.Fatalf("before the third endpoint there were %d sandboxes, and %+v; told of %q", sandboxes, seen, told)
	}
	seen.nothingLeft(t)
	if slices.ContainsFunc(told, func(s string) bool { return strings.Contains(s, "token show manager") }) {
		t.Error("a token for managers was asked for, and there is one manager only")
	}
}

// clusterFile writes the scenario for the command line, and takes it down at the end of the test.
func clusterFile(t *testing.T) (path string, sc Scenario) {
	t.Helper()
	sc = clusterScenario(t, nil)
	text, err := yaml.Marshal(sc)
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(path, text, 0o644); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = Down(sc.Name) }) // ErrNoLab when the test did it
	return path, sc
}

// TestClusterInterrupted ends "overlayctl lab run" at several points of the way.
func TestClusterInterrupted(t *testing.T) {
	root(t)
	for at, sig := range map[string]unix.Signal{
		"init --advertise":        unix.SIGINT,  // while overlayctl waits for the first leader
		"endpoint add blue":       unix.SIGTERM, // some hosts have sandboxes
		"--name c3":               unix.SIGKILL, // only the next lab can clean up
		"sends to c5 from now on": unix.SIGINT,  // while two talk
	} {
		t.Run(sig.String()+" at "+at, func(t *testing.T) {
			path, sc := clusterFile(t)
			cmd := exec.CommandContext(long(t), programsOf(t).Overlayctl, "lab", "run", path)
			var seen *witness
			var out bytes.Buffer
			cmd.Stdout = writerFunc(func(b []byte) (int, error) {
				out.Write(b)
				if seen == nil && strings.Contains(out.String(), at) {
					seen = witnessOf(t, sc)
					if err := cmd.Process.Signal(sig); err != nil {
						t.Error(err)
					}
				}
				return len(b), nil
			})
			var errs bytes.Buffer
			cmd.Stderr = &errs
			if err := cmd.Run(); err == nil || seen == nil {
				t.Fatalf("%v did not interrupt:\n%s", sig, out.String())
			}
			if sig == unix.SIGKILL {
				// A forked child holds the lock until it execs.
				if err := Await(long(t), "the leftovers to be swept", func(context.Context) (bool, error) {
					sweep()
					left, err := filepath.Glob(filepath.Join(Root, sc.Name+"*"))
					return len(left) == 0, err
				}); err != nil {
					t.Error(err)
				}
			} else if !strings.Contains(errs.String(), "interrupted; everything is removed again") {
				t.Errorf("it ends with %q", errs.String())
			}
			seen.nothingLeft(t)
		})
	}
}

// TestClusterStays goes through the command line with a lab that stays up.
func TestClusterStays(t *testing.T) {
	root(t)
	path, sc := clusterFile(t)
	var seen *witness
	for _, step := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"up", path}, 0, "exec " + sc.Name + " c1 -- ping 10.42.0."},
		{[]string{"exec", path, "h4", "--", "overlayctl", "node", "ls"}, 0, "Leader"},
		{[]string{"exec", path, "h4", "--", "cat", "/proc/sys/kernel/hostname"}, 0, "h4\n"},
		{[]string{"exec", path, "c4", "--", "cat", "/proc/net/dev"}, 0, "eth0:"},
		{[]string{"exec", path, "c4", "--", "overlayctl", "endpoint", "ls"}, 0, "eth0 in "},
		{[]string{"exec", path, "c9", "--", "true"}, 1, "its hosts are h1, h2, h3, h4, h5, its containers c1, c2, c3, c4, c5"},
		{[]string{"status", path}, 0, "container c5"},
		{[]string{"down", path}, 0, "is down"},
		{[]string{"status", path}, 1, "is not up"},
	} {
		if step.args[0] == "down" {
			seen = witnessOf(t, sc)
			if n := seen.sandboxes(t); n != 5 {
				t.Errorf("5 hosts have %d sandboxes", n)
			}
			opened(t, sc.Name)
		}
		cmd := exec.CommandContext(long(t), programsOf(t).Overlayctl, append([]string{"lab"}, step.args...)...)
		out, err := cmd.CombinedOutput()
		if code := cmd.ProcessState.ExitCode(); code != step.code || !strings.Contains(string(out), step.want) {
			t.Fatalf("overlayctl lab %v: exit code %d, %v; want %d and %q in\n%s", step.args, code, err, step.code, step.want, out)
		}
	}
	seen.nothingLeft(t)
}

// opened attaches to a lab of another process.
func opened(t *testing.T, name string) {
	t.Helper()
	l, err := Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Release()
	c := l.Container("c2")
	to := l.Container("c5").Overlays("blue")
	if c == nil || c.Host().Name() != "h2" || len(l.Containers()) != 5 || len(to) != 1 || l.Container("c5").Overlays("green") != nil {
		t.Fatalf("containers %v, c5 has %v", l.Containers(), to)
	}
	if r, err := load.Ping(within(t), load.PingConfig{From: c, To: to[0], Count: 3}); err != nil || r.Received == 0 {
		t.Errorf("ping in an opened lab: %+v, %v", r, err)
	}
	if err := l.Host("h5").KillOverlayd(); err != nil {
		t.Error(err)
	}
	if out, err := labCommand(t, "status", name).CombinedOutput(); err == nil || !strings.Contains(string(out), "h5") {
		t.Errorf("the status of a lab with a dead daemon: %v\n%s", err, out)
	}
	if _, err := l.Host("h5").Overlayctl(within(t), "node", "ls"); err == nil || !strings.Contains(err.Error(), "the end of its log") {
		t.Errorf("overlayctl without a daemon: %v", err)
	}
}
