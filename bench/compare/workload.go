package compare

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
)

// path holds the endpoints of a contender's traffic.
type path struct {
	from, to   load.Namespace
	address    netip.Addr // that from sends to
	translated netip.Addr // the address of to, if DNAT leads there
}

// timing holds the durations of one measurement.
type timing struct {
	warmup, duration time.Duration
}

// workload is one kind of traffic. run returns a value for each metric, in their order.
type workload struct {
	report.Workload
	help string // its line in --help; About is part of the released JSON
	run  func(ctx context.Context, s *contenderLab, t timing) ([]float64, error)
	// scenario, if set, describes a temporary lab that is created for each measurement.
	scenario func(c *contender) testbed.Scenario
	// setUpPath, if set, replaces contenderLab.setUpPath in that lab.
	setUpPath func(*contenderLab) error
	outside   bool // the workload measures containers' traffic to an external host
}

// suits reports whether the workload can run with a contender. A scenario needs either hosts or containers.
func (w *workload) suits(c *contender) bool {
	if w.outside {
		return c.containers && !c.encrypted // egress traffic is never encrypted
	}
	return w.scenario == nil || c.kind != "" && !c.containers && c.wire.name == wireOffload.name
}

// Names that floors refer to.
const (
	oneFlow    = "tcp-1"
	throughput = "throughput"
	cpuPerGB   = "cpu_per_gb"
)

// workloads returns the workloads of the full matrix, in the order in which they run.
func workloads() []workload {
	return []workload{
		bulk(oneFlow, 1, load.Forward), bulk("tcp-4", 4, load.Forward), bulk("tcp-16", 16, load.Forward),
		bulk("tcp-1-back", 1, load.Reverse), bulk("tcp-4-back", 4, load.Reverse), bulk("tcp-16-back", 16, load.Reverse),
		packets("udp-64", 64, 1), packets("udp-512", 512, 1), packets("udp-mtu", fullDatagram, 1), packets("udp-64-flows", 64, 64),
		plain("plain-64", 64, 0), plain("plain-64-50k", 64, 50_000), plain("plain-mtu", fullDatagram, 0),
		roundTrips("rtt-tcp", false), roundTrips(loadedWorkload, true),
		connections(),
		connectBurst("connects", 10_000, 20),
		egressBulk("tcp-out", load.Forward), egressBulk("tcp-in", load.Reverse),
		peers("peers-16", 16),
		table("table-1m", 1_000_000, 100_000),
	}
}

// chooseWorkloads returns the named workloads, or all of them if names is empty.
func chooseWorkloads(names []string) ([]workload, error) {
	return chooseNamed("workload", workloads(), names, func(w workload) string { return w.Name })
}

func chooseNamed[W any](what string, all []W, names []string, nameOf func(W) string) ([]W, error) {
	if len(names) == 0 {
		return all, nil
	}
	var known []string
	for _, w := range all {
		known = append(known, nameOf(w))
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("there is no %s %q: choose from %s", what, name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(all, func(w W) bool { return !slices.Contains(names, nameOf(w)) }), nil
}

// errNothing means that no traffic arrived although no call failed.
var errNothing = errors.New("nothing arrived")

// afterWarmup runs a load generator for the warm-up, if there is one, and then for the measurement.
func afterWarmup[R any](t timing, generate func(time.Duration) (R, error)) (R, error) {
	if t.warmup > 0 {
		if r, err := generate(t.warmup); err != nil {
			return r, err
		}
	}
	return generate(t.duration)
}

// alongside calls measure while background runs. If background fails, the measurement is discarded.
func alongside(
	ctx context.Context, background func(context.Context) error, measure func(context.Context) ([]float64, error),
) ([]float64, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- background(ctx)
		stop()
	}()
	values, err := measure(ctx)
	stop()
	if err := <-ended; err != nil && !errors.Is(err, context.Canceled) {
		return nil, err
	}
	return values, err
}
