//go:build linux

package benchhost

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"github.com/safchain/ethtool"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
)

// CPUTimes are the CPU times of the whole machine since the boot.
type CPUTimes struct {
	Busy  time.Duration // user, system and interrupts
	Steal time.Duration // given to other guests by the hypervisor
	cores map[int64]procfs.CPUStat
}

func busy(c procfs.CPUStat) float64 { return c.User + c.Nice + c.System + c.IRQ + c.SoftIRQ }

// ReadCPU reads /proc/stat, which counts in ticks of 10 ms.
func ReadCPU() (CPUTimes, error) {
	var stat procfs.Stat
	proc, err := procfs.NewDefaultFS()
	if err == nil {
		stat, err = proc.Stat()
	}
	if err != nil {
		return CPUTimes{}, fmt.Errorf("read the CPU times of this machine: %w", err)
	}
	return CPUTimes{time.Duration(busy(stat.CPUTotal) * 1e9), time.Duration(stat.CPUTotal.Steal * 1e9), stat.CPU}, nil
}

// WatchCores waits for the warm-up, and then measures the cores during d. See usage for the results.
func WatchCores(ctx context.Context, warmup, d time.Duration) (shares []float64, busiest float64, err error) {
	loop.Sleep(ctx, warmup)
	start := time.Now()
	before, err := ReadCPU()
	if err != nil {
		return nil, 0, err
	}
	loop.Sleep(ctx, d)
	elapsed := time.Since(start).Seconds()
	after, err := ReadCPU()
	shares, busiest = usage(before, after, elapsed)
	return shares, busiest, cmp.Or(err, ctx.Err())
}

// usage returns the busy share of each core. busiest is the highest share without steal time: a core that is never idle
// is saturated, however little time the hypervisor gives it.
func usage(before, after CPUTimes, seconds float64) (shares []float64, busiest float64) {
	const tick = 0.01
	for _, id := range slices.Sorted(maps.Keys(before.cores)) {
		a, b := before.cores[id], after.cores[id]
		used := max(0, busy(b)-busy(a))
		shares = append(shares, min(1, used/seconds))
		busiest = max(busiest, used/max(seconds-(b.Steal-a.Steal), used, tick))
	}
	return shares, busiest
}

// CPUModel returns the model name of the first CPU.
func CPUModel() string {
	if proc, err := procfs.NewDefaultFS(); err == nil {
		if cpus, _ := proc.CPUInfo(); len(cpus) > 0 && cpus[0].ModelName != "" {
			return cpus[0].ModelName
		}
	}
	return "unknown model" // arm64 has none
}

// Kernel returns the kernel's release and the architecture.
func Kernel() (release, architecture string) {
	var u unix.Utsname
	_ = unix.Uname(&u) // fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:]), unix.ByteSliceToString(u.Machine[:])
}

// Offloads returns the features of a device on which the results depend, and those among them that cannot be changed.
func Offloads(device string) (on map[string]bool, fixed []string, err error) {
	tool, err := ethtool.NewEthtool()
	if err != nil {
		return nil, nil, err
	}
	defer tool.Close()
	all, err := tool.FeaturesWithState(device)
	on = map[string]bool{}
	for _, name := range []string{
		"rx-gro", "tx-checksum-ip-generic", "tx-generic-segmentation", "tx-scatter-gather", "tx-tcp-segmentation",
		"tx-tcp6-segmentation", "tx-udp-segmentation", "tx-udp_tnl-csum-segmentation", "tx-udp_tnl-segmentation",
	} {
		if f, known := all[name]; known {
			on[name] = f.Active
			if !f.Available {
				fixed = append(fixed, name)
			}
		}
	}
	return on, fixed, err
}
