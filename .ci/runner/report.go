package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// named is how many tests the summary names for one reason.
	named = 4
	// pulse is the interval of the line that says what is running.
	pulse = 30 * time.Second
)

// rest says how to run a tier.
var rest = map[tier]string{
	fast:  "`make test` runs %d more: the tests of single packages",
	race:  "`make race` runs %d under the race detector, which needs a C compiler",
	e2e:   "`sudo make e2e` includes make race, and runs %d more with Docker, Kubernetes, systemd and other programs, which it installs",
	soak:  "`sudo make soak` runs %d, which take hours",
	stock: "`sudo make stock` runs %d on Debian's kernel under qemu",
}

// report prints results as they come. It is safe for concurrent use.
type report struct {
	began time.Time
	slow  time.Duration // a test that takes this long is listed even if it passes

	mu          sync.Mutex
	out         io.Writer
	done, total int
	running     []job
	pending     map[*suite]int  // jobs without a result
	bad         map[*suite]bool // suites with a failure
	failed      []string        // suite and test, with its last messages
	passed      int             // jobs
	packages    map[*pkg]bool
	skipped     map[string][]string // tests and subtests, by reason
	cpu         time.Duration
	phases      []phase
}

func newReport(out io.Writer, began time.Time, slow time.Duration) *report {
	return &report{
		out: out, began: began, slow: slow,
		packages: map[*pkg]bool{}, pending: map[*suite]int{}, bad: map[*suite]bool{}, skipped: map[string][]string{},
	}
}

func (r *report) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format, args...)
}

// Write prints the compiler's messages, which may come while tests run.
func (r *report) Write(text []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.out.Write(text)
}

func (r *report) elapsed() time.Duration { return time.Since(r.began).Round(time.Second) }

// showProgress prints a line at each pulse, until stop is called.
func (r *report) showProgress() (stop func()) {
	var wg sync.WaitGroup
	stopped := make(chan struct{})
	wg.Go(func() {
		for tick := time.Tick(pulse); ; {
			select {
			case <-tick:
				r.printf("# %v: %s\n", r.elapsed(), r.state())
			case <-stopped:
				return
			}
		}
	})
	return func() { close(stopped); wg.Wait() }
}

func (r *report) state() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.running) == 0 {
		return "building"
	}
	var names []string
	for _, j := range r.running {
		names = append(names, j.name)
	}
	return fmt.Sprintf("%d of %d done, %d failed; running %s", r.done, r.total, len(r.failed), strings.Join(names, ", "))
}

func (r *report) expect(jobs []job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.total = len(jobs)
	for _, j := range jobs {
		r.pending[j.suite]++
		r.packages[j.suite.pkg] = true
	}
}

func (r *report) start(j job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running = append(r.running, j)
}

func (r *report) add(res result) {
	t := readOutput(res.name, res.output)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running = slices.DeleteFunc(r.running, func(j job) bool { return j == res.job })
	r.done++
	r.cpu += res.cpu
	for name, reason := range t.skipped {
		r.skipped[reason] = append(r.skipped[reason], res.suite.name+" "+name)
	}
	if res.err == nil && !t.ended {
		res.err = errors.New("the test has not reported a result")
	}
	if res.err != nil {
		r.bad[res.suite] = true
		r.failed = append(r.failed, res.job.String()+recall(t.text))
		fmt.Fprintf(r.out, "%sFAIL\t%v: %v\n", t.text, res.job, res.err)
	} else if _, skipped := t.skipped[res.name]; !skipped {
		r.passed++
	}
	if res.wall >= r.slow {
		fmt.Fprintf(r.out, "    %v took %.1f s, with %.1f s of CPU time\n", res.job, res.wall.Seconds(), res.cpu.Seconds())
	}
	r.pending[res.suite]--
	if r.pending[res.suite] == 0 && !r.bad[res.suite] {
		fmt.Fprintf(r.out, "ok  %3d%%  %v\n", 100*r.done/r.total, res.suite)
	}
}

// finish prints the summary, and reports whether all is well.
func (r *report) finish(others map[tier]int, strict bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintln(r.out)
	for _, name := range r.failed {
		fmt.Fprintln(r.out, "failed:", name)
	}
	skipped := r.listSkipped(strict)
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", r.passed, len(r.failed), skipped)
	fmt.Fprintf(r.out, "That took %v. The tests of %d packages used %.0f s of CPU time.\n", r.elapsed(), len(r.packages), r.cpu.Seconds())
	for _, p := range r.phases {
		fmt.Fprintln(r.out, p)
	}
	if skipped > 0 && os.Geteuid() != 0 {
		fmt.Fprintln(r.out, "`sudo make test` also runs the tests that need root.")
	}
	for _, t := range slices.Sorted(maps.Keys(others)) {
		fmt.Fprintf(r.out, rest[t]+".\n", others[t])
	}
	if strict && skipped > 0 {
		fmt.Fprintln(r.out, "FAIL: with CI=true nothing may be skipped.")
		return false
	}
	return len(r.failed) == 0
}

// listSkipped prints the tests and subtests that were skipped, by reason, and returns their number.
func (r *report) listSkipped(all bool) (n int) {
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		tests := slices.Sorted(slices.Values(r.skipped[reason]))
		n += len(tests)
		if len(tests) > named && !all {
			tests = append(tests[:named-1], fmt.Sprintf("and %d more", len(tests)-named+1))
		}
		fmt.Fprintf(r.out, "skipped: %s: %s\n", cmp.Or(reason, "no reason given"), strings.Join(tests, ", "))
	}
	return n
}
