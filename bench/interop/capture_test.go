//go:build e2e

package interop

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// output is what a program has written so far.
type output struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) { o.mu.Lock(); defer o.mu.Unlock(); return o.b.Write(p) }
func (o *output) String() string              { o.mu.Lock(); defer o.mu.Unlock(); return o.b.String() }

// capturing is a running "overlayctl capture".
type capturing struct {
	t         *testing.T
	cmd       *exec.Cmd
	out, errs output
}

func (m *member) capture(args ...string) *capturing {
	m.t.Helper()
	ctl, err := buildCtl()
	if err != nil {
		m.t.Fatal(err)
	}
	c := &capturing{t: m.t}
	c.cmd = exec.CommandContext(m.t.Context(), ctl, append([]string{"--socket", m.socket, "capture"}, args...)...)
	c.cmd.Stdout, c.cmd.Stderr = &c.out, &c.errs
	if err := c.cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	return c
}

// interrupt ends it as Ctrl-C does, and returns what it wrote.
func (c *capturing) interrupt() (out, errs string) {
	c.t.Helper()
	if err := c.cmd.Process.Signal(unix.SIGINT); err != nil {
		c.t.Error(err)
	}
	if err := c.cmd.Wait(); err != nil {
		c.t.Errorf("overlayctl capture: %v, %s", err, c.errs.String())
	}
	return c.out.String(), c.errs.String()
}

// TestCapture checks that overlayctl capture shows cross-host traffic on the fast path, and drops.
func TestCapture(t *testing.T) {
	linktest.Need(t, "tcpdump", "ping")
	all, _ := members(t, lab.IPv4, 2, nil)
	join(t, all, 1)
	h1 := all[0]
	h1.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	containers := attach(t, all)
	meet(t, containers)
	ping := func(count int) {
		t.Helper()
		r, err := load.Ping(within(t), load.PingConfig{From: containers[0], To: containers[1].ip, Count: count, Interval: 5 * time.Millisecond})
		if err != nil || r.Received != r.Sent {
			t.Errorf("%+v, %v", r, err)
		}
	}

	t.Run("refusals", func(t *testing.T) {
		h1.refuses([]string{"filter", `"web"`, "names are not looked up"}, "capture", "tcp", "and", "host", "web")
		h1.refuses([]string{"no network or endpoint", "nonesuch"}, "capture", "nonesuch")
		h1.refuses([]string{"no node", "n9"}, "capture", "--host", "n9")
	})

	t.Run("text", func(t *testing.T) {
		c := h1.capture(network, "--cluster", "icmp")
		// A complete, ordered exchange shows that both hosts are capturing.
		steps := []string{"n1  web1 sent", "n2  web2 got", "n2  web2 sent", "n1  web1 got"}
		settled(t, "an exchange to be shown", func() (bool, string) {
			ping(20)
			text := c.out.String()
			at := 0
			for line := range strings.Lines(text) {
				if strings.Contains(line, steps[at]) {
					at++
				} else if at = 0; strings.Contains(line, steps[0]) {
					at = 1
				}
				if at == len(steps) {
					return true, ""
				}
			}
			return false, text + c.errs.String()
		})
		out, errs := c.interrupt()
		if !strings.Contains(errs, " packets captured, 0 missed") {
			t.Errorf("it ended with %q", errs)
		}
		t.Logf("%s%s", out[max(0, len(out)-1000):], errs)
		if status := h1.ctl("status"); !strings.Contains(status, "fast path") {
			t.Errorf("the fast path was not used:\n%s", status)
		}
	})

	t.Run("file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "web2.pcapng")
		c := h1.capture("web2", "icmp", "-w", file, "--count", "10", "--snaplen", "60") // which is on the other host
		ended := make(chan error, 1)
		go func() { ended <- c.cmd.Wait() }()
		for waiting := true; waiting; {
			ping(20)
			select {
			case err := <-ended:
				if err != nil {
					t.Fatalf("%v: %s", err, c.errs.String())
				}
				waiting = false
			default:
			}
		}
		text, err := exec.Command("tcpdump", "-nr", file).CombinedOutput()
		if err != nil {
			t.Fatalf("tcpdump: %v, %s", err, text)
		}
		for what, want := range map[string]int{"10.42.0.11 > 10.42.0.12: ICMP echo request": 5, "10.42.0.12 > 10.42.0.11: ICMP echo reply": 5} {
			if n := strings.Count(string(text), what); n != want {
				t.Errorf("%d of %q, want %d:\n%s", n, what, want, text)
			}
		}
		if data, err := os.ReadFile(file); err != nil || !bytes.Contains(data, []byte("n2/"+network+"/web2")) {
			t.Errorf("the file does not name the interface, %v", err)
		}
	})

	t.Run("drops", func(t *testing.T) {
		c := h1.capture(network, "arp")
		settled(t, "a dropped packet to be shown", func() (bool, string) {
			// Nobody has the address.
			_ = containers[0].Do(func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				return exec.CommandContext(ctx, "ping", "-c1", "-W1", "10.42.0.99").Run()
			})
			lines := slices.Collect(strings.Lines(c.out.String()))
			return slices.ContainsFunc(lines, func(l string) bool {
				return strings.Contains(l, "dropped neighbor_unknown") && strings.Contains(l, "ARP who has 10.42.0.99? tell 10.42.0.11")
			}), fmt.Sprint(lines, c.errs.String())
		})
		c.interrupt()
	})
}
