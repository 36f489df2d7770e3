//go:build soak

package interop

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
)

// TestCaptureCost measures a capture's effect on one TCP flow between containers. It alternates runs with and without a
// capture on the sending host. It reports throughput and CPU time per byte, which is less sensitive to other load. It
// fails only if nothing is captured.
func TestCaptureCost(t *testing.T) {
	const rounds = 5
	all, _ := members(t, lab.IPv4, 2, nil)
	join(t, all, 1)
	all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	containers := attach(t, all)
	meet(t, containers)
	flow := func() (f flowCost) {
		before := spent(t, all)
		r, err := load.TCP(within(t), load.TCPConfig{From: containers[0], To: containers[1], Address: containers[1].ip, Duration: 3 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		f.cpu, f.bytes, f.took = spent(t, all)-before, r.Forward.Bytes, r.Forward.Elapsed
		return f
	}
	flow() // the fast path takes over
	for _, c := range []struct {
		name string
		args []string
	}{
		{"all packets of the network", nil},
		{"a filter that nothing passes", []string{"udp", "port", "9"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var without, with flowCost
			var ratio []float64
			said := ""
			captured := func() flowCost {
				file := filepath.Join(t.TempDir(), "flow.pcapng")
				run := all[0].capture(append([]string{network, "-w", file}, c.args...)...)
				settled(t, "the capture to begin", func() (bool, string) {
					info, err := os.Stat(file)
					return err == nil && info.Size() > 0, run.errs.String()
				})
				f := flow()
				_, said = run.interrupt()
				f.cpu += run.cmd.ProcessState.UserTime() + run.cmd.ProcessState.SystemTime()
				if c.args == nil && strings.HasPrefix(said, "0 packets") {
					t.Error(said)
				}
				return f
			}
			for i := range rounds {
				var a, b flowCost
				if i%2 == 0 {
					a, b = flow(), captured()
				} else {
					b, a = captured(), flow()
				}
				without.add(a)
				with.add(b)
				ratio = append(ratio, b.speed()/a.speed())
			}
			slices.Sort(ratio)
			t.Logf("without a capture %v, with one %v; ratio of the speeds %.2f (median; quartiles %.2f and %.2f); the last one: %s",
				without, with, ratio[rounds/2], ratio[rounds/4], ratio[rounds*3/4], said)
		})
	}
}

// flowCost is what a flow moved, and the CPU time that it took.
type flowCost struct {
	bytes     int64
	took, cpu time.Duration
}

func (f *flowCost) add(o flowCost) {
	f.bytes += o.bytes
	f.took += o.took
	f.cpu += o.cpu
}

// speed is in Gb/s.
func (f flowCost) speed() float64 { return float64(f.bytes) * 8 / f.took.Seconds() / 1e9 }

func (f flowCost) String() string {
	return fmt.Sprintf("%.1f Gb/s and %.3f CPU seconds for 10^9 bytes", f.speed(), f.cpu.Seconds()/float64(f.bytes)*1e9)
}

// spent returns the CPU time of this process, the daemons and the kernel's network processing.
func spent(t *testing.T, all []*member) time.Duration {
	t.Helper()
	const tick = 10 * time.Millisecond
	var own unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &own); err != nil {
		t.Fatal(err)
	}
	sum := time.Duration(own.Utime.Nano() + own.Stime.Nano())
	field := func(file string, n int) {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		ticks, err := strconv.ParseInt(strings.Fields(string(b))[n], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		sum += time.Duration(ticks) * tick
	}
	const user, system, softirq = 13, 14, 7
	for _, m := range all {
		file := fmt.Sprintf("/proc/%d/stat", m.daemon.cmd.Process.Pid)
		field(file, user)
		field(file, system)
	}
	field("/proc/stat", softirq)
	return sum
}
