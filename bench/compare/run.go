package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"time"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/internal/loop"
)

// Options configures a run.
type Options struct {
	Contenders []string      // names, "default" or "all"; their baselines are added
	Workloads  []string      // names; empty = all
	Rounds     int           // at least 1
	Duration   time.Duration // of each measurement
	Warmup     time.Duration // unmeasured traffic before each measurement; may be 0
	Congestion string        // TCP congestion control; empty = the machine's default
	Overlayd   string        // path of the daemon's binary; needed when a contender runs it
	Overlayctl string        // path of overlayctl; needed when a contender has a cluster
	Progress   io.Writer     // receives a line for each step; may be nil
}

// minDuration is the shortest useful measurement, because the kernel counts CPU time in ticks of 10 ms.
const minDuration = 100 * time.Millisecond

// quietDuration covers the daemon's slowest timers, which fire every few seconds.
const quietDuration = 5 * time.Second

// plan holds validated Options with the selected contenders and workloads.
type plan struct {
	Options
	timing
	contenders []contender
	workloads  []workload
}

func (o Options) check() error {
	switch {
	case o.Rounds < 1:
		return fmt.Errorf("%d rounds are not enough: give at least 1", o.Rounds)
	case o.Duration < minDuration:
		return fmt.Errorf("a duration of %v is too short to measure: give at least %v", o.Duration, minDuration)
	case o.Warmup < 0:
		return fmt.Errorf("the warm-up of %v is negative", o.Warmup)
	}
	return nil
}

func (o Options) plan() (*plan, error) {
	p := &plan{Options: o, timing: timing{warmup: o.Warmup, duration: o.Duration}}
	if p.Progress == nil {
		p.Progress = io.Discard
	}
	err := cmp.Or(o.check(), checkCongestion(o.Congestion))
	if err != nil {
		return nil, err
	}
	p.contenders, err = chooseContenders(o.Contenders)
	if err != nil {
		return nil, err
	}
	p.workloads, err = chooseWorkloads(o.Workloads)
	if err != nil {
		return nil, err
	}
	return p, p.fit()
}

// fit drops the workloads that suit no selected contender. It returns an error if the user named one of them.
func (p *plan) fit() error {
	var fitting []workload
	for _, w := range p.workloads {
		switch {
		case slices.ContainsFunc(p.contenders, func(c contender) bool { return w.suits(&c) }):
			fitting = append(fitting, w)
		case slices.Contains(p.Workloads, w.Name):
			if w.outside {
				return fmt.Errorf("the workload %s needs containers, and no selected contender has them: add %s",
					w.Name, overlaydContainers)
			}
			return fmt.Errorf("the workload %s needs hosts on the wire with tunnel offload, and no selected contender has them: add %s",
				w.Name, overlaydName)
		}
	}
	p.workloads = fitting
	return nil
}

// programs returns the binaries that labs need.
func (p *plan) programs() testbed.Options {
	return testbed.Options{Overlayd: p.Overlayd, Overlayctl: p.Overlayctl}
}

// Run runs the full matrix and removes its labs. A failed measurement is recorded in the report, and the run continues.
// Only fatal errors are returned. If just the cleanup fails, Run returns both the report and an error.
func Run(ctx context.Context, o Options) (*report.Report, error) {
	p, err := o.plan()
	if err != nil {
		return nil, err
	}
	r := &report.Report{
		Schema: report.Schema,
		Start:  time.Now().UTC().Truncate(time.Second),
		Method: p.method(),
		Floors: floors(),
		Limits: limits(),
	}
	for _, w := range p.workloads {
		r.Workloads = append(r.Workloads, w.Workload)
	}
	a, err := p.bringUp(ctx)
	if err != nil {
		return nil, interrupted(ctx, err)
	}
	start := time.Now()
	err = p.measure(ctx, a, r)
	r.Seconds = time.Since(start).Round(100 * time.Millisecond).Seconds()
	cerr := a.closeAll()
	if err != nil {
		return nil, errors.Join(interrupted(ctx, err), cerr)
	}
	r.Summarise()
	return r, cerr
}

// interrupted replaces a cancellation error with a message for the user.
func interrupted(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return errors.New("interrupted; everything is removed again")
	}
	return err
}

// measure goes through all rounds and fills the report.
func (p *plan) measure(ctx context.Context, a *labSet, r *report.Report) error {
	var err error
	r.Environment, err = a.describe()
	if err != nil {
		return err
	}
	e := &r.Environment
	e.BusyBefore, err = a.measureIdle(ctx, p.quiet())
	if err != nil {
		return err
	}
	start := time.Now()
	before, err := benchhost.ReadCPU()
	if err != nil {
		return err
	}
	b := idleLabs{labSet: a}
	for round := 1; round <= p.Rounds; round++ {
		if err := p.round(ctx, &b, r, round); err != nil {
			return err
		}
	}
	after, err := benchhost.ReadCPU()
	if err != nil {
		return err
	}
	e.Steal = (after.Steal - before.Steal).Seconds() / time.Since(start).Seconds()
	e.Bystanders = b.cores()
	r.Warnings = p.warnings(e)
	for _, s := range a.labs {
		entry, err := s.entry(ctx)
		if err != nil { // the results are still valid
			r.Warnings = append(r.Warnings, err.Error())
		}
		if entry.Daemon != nil {
			e.Overlayd = entry.Daemon.Version
		}
		r.Contenders = append(r.Contenders, entry)
	}
	return ctx.Err()
}

// round measures each workload with the contenders that it suits.
func (p *plan) round(ctx context.Context, b *idleLabs, r *report.Report, round int) error {
	for _, w := range p.workloads {
		for _, s := range b.labSet.labs {
			if !w.suits(&s.contender) {
				continue
			}
			if err := p.turn(ctx, b, r, round, &w, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// turn takes and records one measurement. An error aborts the run.
func (p *plan) turn(ctx context.Context, b *idleLabs, r *report.Report, round int, w *workload, s *contenderLab) error {
	say := fmt.Sprintf("round %d of %d  %-*s  %-*s ",
		round, p.Rounds, workloadWidth(p.workloads), w.Name, contenderWidth(p.contenders), s.name)
	values, err := p.measureOnce(ctx, b, w, s)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		r.Fail(s.name, w.Name, round, err)
		say += "failed: " + err.Error()
	} else {
		r.Add(s.name, w.Name, round, values)
		say += fmt.Sprintf("%8.*f %s", w.Metrics[0].Digits, values[0], w.Metrics[0].Unit)
	}
	if _, err := fmt.Fprintln(p.Progress, say); err != nil {
		return fmt.Errorf("print the progress: %w", err)
	}
	return nil
}

// measureOnce runs a workload in the contender's lab, or in a temporary lab if the workload has a scenario.
func (p *plan) measureOnce(ctx context.Context, b *idleLabs, w *workload, s *contenderLab) (values []float64, err error) {
	at := s
	if w.scenario != nil {
		setUpPath := (*contenderLab).setUpPath
		if w.setUpPath != nil {
			setUpPath = w.setUpPath
		}
		at, err = p.startLab(ctx, s.contender, w.scenario(&s.contender), setUpPath)
		if err != nil {
			return nil, err
		}
		defer func() {
			if err == nil {
				err = s.usage.noteLosses(ctx, at)
			}
			err = errors.Join(err, at.close())
		}()
		// Wait while the new daemons probe their paths, which takes CPU time.
		if _, err := busyNow(ctx, p.quiet()); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(at.alive(), at.resetPeaks()); err != nil {
		return nil, err
	}
	// Collect the previous measurement's garbage now, so that it does not slow this one.
	runtime.GC()
	b.begin(s)
	values, err = w.run(ctx, at, p.timing)
	b.end(s)
	if err != nil {
		if dead := at.alive(); dead != nil {
			err = dead
		}
		return nil, err
	}
	return values, s.usage.notePeaks(w.Name, at)
}

func workloadWidth(all []workload) (width int) {
	for _, w := range all {
		width = max(width, len(w.Name))
	}
	return width
}

func contenderWidth(all []contender) (width int) {
	for _, c := range all {
		width = max(width, len(c.name))
	}
	return width
}

// quiet returns the length of the idle measurement.
func (p *plan) quiet() time.Duration { return min(quietDuration, 5*p.duration) }

// busyNow waits for d and returns the average number of busy cores.
func busyNow(ctx context.Context, d time.Duration) (float64, error) {
	start := time.Now()
	before, err := benchhost.ReadCPU()
	if err != nil {
		return 0, err
	}
	if !loop.Sleep(ctx, d) {
		return 0, ctx.Err()
	}
	after, err := benchhost.ReadCPU()
	return (after.Busy - before.Busy).Seconds() / time.Since(start).Seconds(), err
}

// idleLabs sums the CPU time of the contenders that are not being measured.
type idleLabs struct {
	labSet *labSet
	used   time.Duration
	time   time.Duration
	start  time.Time
	then   time.Duration
}

func (b *idleLabs) sum(active *contenderLab) time.Duration {
	var d time.Duration
	for _, s := range b.labSet.labs {
		if s != active {
			d += s.used()
		}
	}
	return d
}

func (b *idleLabs) begin(active *contenderLab) {
	b.then = b.sum(active)
	b.start = time.Now()
}

func (b *idleLabs) end(active *contenderLab) {
	b.time += time.Since(b.start)
	b.used += max(0, b.sum(active)-b.then) // negative if a daemon has exited
}

func (b *idleLabs) cores() float64 {
	if b.time <= 0 {
		return 0
	}
	return b.used.Seconds() / b.time.Seconds()
}
