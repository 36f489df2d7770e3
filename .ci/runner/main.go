package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"time"
)

func main() {
	actAsInit()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	code := run(ctx, os.Args[1:], os.Stdout)
	stop()
	os.Exit(code)
}

type options struct {
	selection
	patterns      []string
	strict        bool
	jobs          int
	timeout, slow time.Duration
}

// parseOptions prints what is wrong with the arguments.
func parseOptions(argv []string, out io.Writer) (options, error) {
	o := options{selection: selection{tiers: []tier{fast}}}
	flags := flag.NewFlagSet("runner", flag.ContinueOnError)
	flags.SetOutput(out)
	pattern := func(re **regexp.Regexp) func(string) error {
		return func(s string) (err error) { *re, err = regexp.Compile(s); return err }
	}
	flags.Func("tiers", "comma-separated `list` of test, race, e2e and soak (default test)", func(s string) (err error) { o.tiers, err = parseTiers(s); return err })
	flags.Func("run", "`regexp` of the top-level tests to run", pattern(&o.run))
	flags.Func("race", "`regexp` of the packages that the race detector covers", pattern(&o.race))
	flags.BoolVar(&o.strict, "strict", false, "fail if a test was skipped")
	flags.IntVar(&o.jobs, "jobs", min(jobsPerCore*runtime.GOMAXPROCS(0), 32), "how many tests may run at once; half of them may be end-to-end tests")
	flags.DurationVar(&o.timeout, "timeout", 10*time.Minute, "time limit of each test")
	flags.DurationVar(&o.slow, "slow", 10*time.Second, "list the tests that take this long")
	if err := flags.Parse(argv); err != nil {
		return o, err
	}
	if o.patterns = flags.Args(); len(o.patterns) == 0 || o.jobs < 1 {
		err := errors.New("give at least one package, such as ./..., and at least one job")
		fmt.Fprintln(out, "runner:", err)
		return o, err
	}
	return o, nil
}

// run returns the exit code.
func run(ctx context.Context, argv []string, out io.Writer) int {
	o, err := parseOptions(argv, out)
	if err != nil {
		return 2
	}
	passed, err := runTests(ctx, o, out)
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(out, "runner:", err)
	}
	if err != nil || !passed {
		return 1
	}
	return 0
}

// runTests plans, builds and runs the tests. A package that does not compile does not keep the others from running.
func runTests(ctx context.Context, o options, out io.Writer) (passed bool, err error) {
	began := time.Now()
	b := builder{tags: slices.Max(o.tiers).tags(), out: out}
	pkgs, err := b.packages(ctx, o.patterns)
	if err != nil {
		return false, err
	}
	p := newPlan(pkgs, o.selection)
	if len(p.jobs) == 0 {
		return false, errors.New("no test is selected; check the packages, the tier and the pattern of names")
	}
	l, err := newLauncher(o.timeout)
	if err != nil {
		return false, err
	}
	defer l.close()

	r := newReport(out, began, o.slow)
	stop := r.showProgress()
	r.printf("# building %d test binaries, which takes minutes if Go's build cache is empty\n", len(p.suites))
	err = b.build(ctx, p.suites, l.dir)
	p.jobs = slices.DeleteFunc(p.jobs, func(j job) bool { return j.suite.binary == "" })
	r.expect(p.jobs)
	r.printf("# built in %.0f s; running %d tests\n", time.Since(began).Seconds(), len(p.jobs))
	schedule(ctx, p.jobs, o.jobs, idleMeter(), func(j job) {
		r.start(j)
		r.add(l.run(ctx, j))
	})
	stop()
	return ctx.Err() == nil && r.finish(p.others, o.strict), err
}
