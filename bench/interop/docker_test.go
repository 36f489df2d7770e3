//go:build e2e

package interop

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// dnsFlag makes Docker forward to the DNS server of the network.
const dnsFlag = "--dns=169.254.53.53"

// TestDocker uses two real engines. A cluster network appears in both automatically, and containers on the two hosts
// communicate.
//
//test:docker
func TestDocker(t *testing.T) {
	hosts := dockers(t, 2, nil)
	a, b := hosts[0], hosts[1]
	create := func(h *dockerHost, more ...string) []string {
		return append([]string{"network", "create", "--driver", h.Driver(), "--ipam-driver", h.Driver()}, more...)
	}
	a.denies("overlayd: this node is in no cluster: create one with `overlayctl init`", create(a, "--subnet", "10.42.0.0/24", "own")...)
	join(t, []*member{a.member, b.member}, 1)
	a.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	for _, h := range hosts {
		h.has(network)
	}
	a.sleeper("web", "--network", network, "--ip", "10.42.0.77", "--restart", "always", dnsFlag)
	b.sleeper("Second_1", "--network", network, "--network-alias", "pool", "--restart", "always", dnsFlag)

	t.Run("containers talk", func(t *testing.T) {
		if out := b.docker("run", "--rm", "--network", network, engine.Image, "busybox", "ping", "-c", "3", "-W", "5", "10.42.0.77"); !strings.Contains(out, " 0% packet loss") {
			t.Errorf("ping between the engines:\n%s", out)
		}
		if out := a.docker("exec", "web", "busybox", "ip", "address", "show", "eth0"); !strings.Contains(out, "mtu 1450") || !strings.Contains(out, "10.42.0.77/24") {
			t.Errorf("the interface in the container is\n%s", out)
		}
		// Container names and shared aliases resolve on all hosts.
		a.reaches("web", "second_1")
		a.reaches("web", "pool")
		b.reaches("Second_1", "web")
		// Docker's containers and others share the network.
		other := attach(t, []*member{b.member})[0]
		a.reaches("web", "web1")
		on(t, other, func() error { return exec.Command("ping", "-c", "1", "-W", "5", "10.42.0.77").Run() })
		b.ctl("endpoint", "rm", network, "web1")
	})
	t.Run("both families", func(t *testing.T) {
		const green = "green"
		a.ctl("network", "create", green, "--subnet", "10.43.0.0/24", "--subnet", "fd00:43::/64")
		for _, h := range hosts {
			h.has(green)
		}
		a.sleeper("six", "--network", green, "--ip6", "fd00:43::77")
		if out := a.docker("exec", "six", "busybox", "ip", "address", "show", "eth0"); !strings.Contains(out, "fd00:43::77/64") || !strings.Contains(out, "10.43.0.") {
			t.Errorf("the interface in the container is\n%s", out)
		}
		b.sleeper("peer", "--network", green)
		b.reaches("peer", "fd00:43::77")
		b.reaches("peer", a.addressOf("six", green))
		a.docker("rm", "--force", "six")
		b.docker("rm", "--force", "peer")
		if left := agreed(t, hosts, network); len(left) != 2 {
			t.Errorf("addresses %v are in use", left)
		}
		a.ctl("network", "rm", green)
	})
	t.Run("the underlay carries less", func(t *testing.T) {
		size := func(mtu int) {
			t.Helper()
			on(t, a.host, func() error { return link.SetMTU("eth0", mtu) })
			settled(t, fmt.Sprintf("the MTU of a container to follow one of %d", mtu), func() (bool, string) {
				out := a.docker("exec", "web", "busybox", "cat", "/sys/class/net/eth0/mtu")
				return out == strconv.Itoa(mtu-50), out
			})
		}
		size(1400)
		size(1500)
	})
	t.Run("20 containers at once", func(t *testing.T) {
		took := startMany(t, hosts, network, func() {
			if got := agreed(t, hosts, network); len(got) != besideContainers+2 {
				t.Errorf("addresses %v are in use", got)
			}
		})
		t.Logf("they took %v", took)
	})
	t.Run("mistakes are refused with the remedy", func(t *testing.T) {
		for _, c := range []struct {
			want string
			args []string
		}{
			{"10.42.0.77 belongs to endpoint web (", []string{"run", "--rm", "--network", network, "--ip", "10.42.0.77", engine.Image, "busybox", "true"}},
			{"--ipam-driver", []string{"network", "create", "--driver", b.Driver(), "--subnet", "10.42.0.0/24", "own"}},
			{"overlayctl network create", create(b, "--subnet", "10.9.0.0/24", "own")},
			{"10.42.0.0/24 (blue)", create(b, "own")},
			{"leave it out", create(b, "--subnet", "10.42.0.0/24", "--ip-range", "10.42.0.0/28", "own")},
			{"active endpoints", []string{"network", "rm", network}},
		} {
			b.denies(c.want, c.args...)
		}
		a.refuses([]string{"remove them first"}, "network", "rm", network)
		b.docker(create(b, "--subnet", "10.42.0.0/24", "own")...) // a second Docker network for the same one is fine
		b.docker("network", "rm", "own")
	})
	t.Run("a container joins and leaves beside another network", func(t *testing.T) {
		b.docker("network", "create", "side")
		b.sleeper("peer", "--network", "side")
		b.sleeper("both", "--network", "side")
		peer := b.addressOf("peer", "side")
		for range 2 {
			b.docker("network", "connect", "--ip", "10.42.0.99", network, "both")
			b.reaches("both", "10.42.0.77")
			b.reaches("both", peer)
			b.docker("network", "disconnect", network, "both")
			b.reaches("both", peer)
		}
		b.docker("rm", "--force", "both", "peer")
		b.docker("network", "rm", "side")
		agreed(t, hosts, network)
	})
	t.Run("Compose", func(t *testing.T) { compose(t, a, b) })
	t.Run("overlayd is killed, and with it the only manager", func(t *testing.T) {
		settled(t, "the stock of "+b.host.Name(), func() (bool, string) {
			log := b.daemon.log()
			return strings.Contains(log, "reserved spare addresses"), log
		})
		a.kill()
		waited := make(chan error, 1)
		go func() { // Docker asks its driver again and again for 15 s
			_, err := a.run("run", "--rm", "--network", network, engine.Image, "busybox", "true")
			waited <- err
		}()
		b.sleeper("late", "--network", network, dnsFlag)
		b.reaches("late", b.addressOf("Second_1", network))
		a.start()
		b.reaches("late", "web")
		if err := <-waited; err != nil {
			t.Errorf("a container that was started without overlayd: %v", err)
		}
		if left := agreed(t, hosts, network); !slices.Contains(left, b.addressOf("late", network)) {
			t.Errorf("the managers were not told of the container that started without them: %v", left)
		}
		b.docker("rm", "--force", "late")
		b.reaches("Second_1", "10.42.0.77")
		a.docker("restart", "--time", "1", "web")
		b.reaches("Second_1", "10.42.0.77")
	})
	t.Run("the engine ends", func(t *testing.T) {
		for name, end := range map[string]func() error{"in order": a.Stop, "killed": a.Kill} {
			if err := end(); err != nil {
				t.Fatal(err)
			}
			a.startEngine()
			b.reaches("Second_1", "10.42.0.77")
			if left := agreed(t, hosts, network); len(left) != 2 {
				t.Errorf("%s: addresses %v are in use", name, left)
			}
		}
	})
	t.Run("the engine ends and leaves its containers", func(t *testing.T) {
		restore := func(on bool) {
			t.Helper()
			if err := a.Configure(fmt.Sprintf(`{"live-restore": %v}`, on)); err != nil {
				t.Fatal(err)
			}
			settled(t, "the engine to read its configuration", func() (bool, string) {
				out := a.docker("info", "--format", "{{.LiveRestoreEnabled}}")
				return out == strconv.FormatBool(on), out
			})
		}
		restore(true)
		if err := a.Stop(); err != nil {
			t.Fatal(err)
		}
		b.reaches("Second_1", "10.42.0.77")
		a.startEngine()
		restore(false)
		a.docker("restart", "--time", "1", "web")
		b.reaches("Second_1", "10.42.0.77")
		if left := agreed(t, hosts, network); len(left) != 2 {
			t.Errorf("addresses %v are in use", left)
		}
	})
	t.Run("the engine starts before overlayd", func(t *testing.T) {
		if err := a.Stop(); err != nil {
			t.Fatal(err)
		}
		a.kill()
		started := make(chan error, 1)
		go func() { started <- a.Start(within(t), a.host) }()
		settled(t, "dockerd to begin", func() (bool, string) {
			_, err := os.Stat(a.Socket())
			return err == nil, "no socket"
		})
		a.start()
		if err := <-started; err != nil {
			t.Fatal(err)
		}
		b.reaches("Second_1", "10.42.0.77")
	})
	// reboot simulates a reboot of the first host, with state as its stored replica if not nil.
	copyFile := filepath.Join(a.dir, "copy.pb")
	reboot := func(t *testing.T, state []byte) {
		// A shim that survived would send the container's exit to the next dockerd, which would take it for that of the
		// restarted container, again and again (moby/moby#48912).
		shim, pid := a.shim("web"), a.pid("web")
		if err := errors.Join(a.Kill(), unix.Kill(shim, unix.SIGKILL), unix.Kill(pid, unix.SIGKILL)); err != nil {
			t.Fatal(err)
		}
		a.kill()
		a.clear()
		if state != nil {
			linktest.Must(t, os.WriteFile(copyFile, state, 0o600))
		}
		a.edit(func(s string) string { return strings.ReplaceAll(s, `"boot": "`, `"boot": "earlier-`) })
		a.start()
		a.startEngine()
		b.reaches("Second_1", "10.42.0.77")
		if left := agreed(t, hosts, network); len(left) != 2 {
			t.Errorf("addresses %v are in use", left)
		}
	}
	t.Run("the host starts anew", func(t *testing.T) { reboot(t, nil) })
	t.Run("the host starts anew, and had not saved the last changes", func(t *testing.T) {
		old, err := os.ReadFile(copyFile)
		linktest.Must(t, err)
		a.docker("restart", "--time", "1", "web")
		reboot(t, old)
	})
	t.Run("containers come and go", func(t *testing.T) { churn(t, hosts) })

	a.docker("rm", "--force", "web")
	b.docker("rm", "--force", "Second_1")
	if left := agreed(t, hosts, network); len(left) > 0 {
		t.Errorf("addresses %v are in use", left)
	}
	a.ctl("network", "rm", network)
	settled(t, "the engines to lose the network", func() (bool, string) {
		_, err := b.run("network", "inspect", network)
		return err != nil, ""
	})
}

// compose starts a project on each host: one on an existing network, and one that creates its network. They reach each
// other by service name.
func compose(t *testing.T, a, b *dockerHost) {
	program, err := exec.LookPath("docker-compose")
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip("install docker-compose")
	}
	const service = `version: "3.5"
services:
  %s:
    image: box
    command: busybox sh -c "trap exit TERM; while :; do busybox sleep 1000 & wait; done"
    dns: 169.254.53.53
networks:
  default:
%s`
	up := func(h *dockerHost, name, network string) func(args ...string) {
		file := filepath.Join(t.TempDir(), "docker-compose.yml")
		if err := os.WriteFile(file, fmt.Appendf(nil, service, name, network), 0o600); err != nil {
			t.Fatal(err)
		}
		do := func(args ...string) {
			t.Helper()
			cmd := exec.CommandContext(within(t), program, append([]string{"--project-name", "project-" + name, "--file", file}, args...)...)
			cmd.Env = append(os.Environ(), "DOCKER_HOST=unix://"+h.Socket())
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("docker-compose %v on %s: %v\n%s", args, h.host.Name(), err, out)
			}
		}
		do("up", "--detach")
		return do
	}
	shop := up(a, "shop", "    name: "+network+"\n    external: true\n")
	stock := up(b, "stock", fmt.Sprintf("    driver: %s\n    ipam:\n      driver: %s\n      config: [{subnet: 10.42.0.0/24}]\n", b.Driver(), b.Driver()))
	a.reaches("project-shop_shop_1", "stock")
	b.reaches("project-stock_stock_1", "shop")
	shop("restart", "--timeout", "1")
	b.reaches("project-stock_stock_1", "shop")
	shop("down", "--timeout", "1")
	stock("down", "--timeout", "1")
}

// churn repeatedly starts containers on both engines and then removes or kills them. Long runs also kill overlayd or an
// engine during every third round. No address may be duplicated or leaked.
func churn(t *testing.T, hosts []*dockerHost) {
	total, long := 10, os.Getenv("OVERLAYD_CHURN")
	if long != "" {
		var err error
		if total, err = strconv.Atoi(long); err != nil {
			t.Fatal(err)
		}
	}
	const seed, slots, killEvery = 7, 8, 3
	random := rand.New(rand.NewPCG(seed, seed))
	began, made, failed := time.Now(), 0, 0
	for round := 1; made < total; round++ {
		n := min(total-made, slots*len(hosts))
		errs := make([]error, n)
		var starts, ends sync.WaitGroup
		for i := range n {
			starts.Go(func() {
				// The process ignores other signals, and a restarted engine tries to stop it gracefully.
				_, errs[i] = hosts[i%len(hosts)].run("run", "--detach", "--name", fmt.Sprint("c", i), "--stop-signal", "KILL", "--network", network, engine.Image, "busybox", "sleep", "1000")
			})
		}
		var victim *dockerHost
		if long != "" && round%killEvery == 0 {
			victim = hosts[random.IntN(len(hosts))]
			killSomething(t, victim, round/killEvery%2 == 0)
		}
		starts.Wait()
		for i := range n {
			h, name, kill := hosts[i%len(hosts)], fmt.Sprint("c", i), random.IntN(2) == 0
			if errs[i] == nil {
				made++
			} else if failed++; long == "" {
				t.Fatal(errs[i])
			} else if h != victim { // a failed start must not leak either
				t.Log(errs[i])
			}
			ends.Go(func() {
				if kill && errs[i] == nil && h != victim { // nobody tells the engine
					if err := h.killContainer(name); err != nil {
						t.Error(err)
					}
				}
				if _, err := h.run("rm", "--force", name); err != nil && errs[i] == nil && h != victim {
					t.Error(err)
				}
			})
		}
		ends.Wait()
		if victim != nil || made >= total {
			if left := agreed(t, hosts, network); len(left) != 2 {
				t.Fatalf("addresses %v are in use, and two containers live", left)
			}
		}
	}
	t.Logf("%d containers in %v; %d more did not start", made, time.Since(began).Round(time.Second), failed)
}

// killSomething kills overlayd or the engine of a host, and starts it again.
func killSomething(t *testing.T, h *dockerHost, overlayd bool) {
	t.Helper()
	if overlayd {
		h.kill()
		h.start()
		return
	}
	if err := h.Kill(); err != nil {
		t.Fatal(err)
	}
	h.startEngine()
}

// besideContainers is how many containers startMany starts.
const besideContainers = 20

// startMany starts containers on all engines at once and returns the time until all run. It then calls look and removes
// them.
func startMany(t *testing.T, hosts []*dockerHost, network string, look func()) time.Duration {
	t.Helper()
	names := make([][]string, len(hosts))
	began := time.Now()
	var group errgroup.Group
	for i := range besideContainers {
		at, name := i%len(hosts), fmt.Sprint("many", i)
		names[at] = append(names[at], name)
		group.Go(func() error {
			_, err := hosts[at].run("run", "--detach", "--name", name, "--network", network, engine.Image, "busybox", "sleep", "1000")
			return err
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	look()
	for i, h := range hosts {
		h.docker(append([]string{"rm", "--force"}, names[i]...)...)
	}
	return took
}
