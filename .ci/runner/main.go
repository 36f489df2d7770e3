package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"syscall"
	"time"
)

func main() {
	actAsInit()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout)
	stop()
	os.Exit(code)
}

// run runs all passes and returns the exit code.
func run(ctx context.Context, argv []string, out io.Writer) int {
	flags := flag.NewFlagSet("runner", flag.ContinueOnError)
	flags.SetOutput(out)
	strict := flags.Bool("strict", false, "fail if a test was left out")
	most := flags.Int("jobs", min(6*runtime.NumCPU(), 32), "how many tests may run at once")
	timeout := flags.Duration("timeout", 10*time.Minute, "time limit of each test")
	var quiet *regexp.Regexp
	flags.Func("alone", "tests that need the cores for themselves", pattern(&quiet))
	if err := flags.Parse(argv); err != nil {
		return 2
	}
	passes, err := parsePasses(flags.Args())
	if err != nil {
		fmt.Fprintln(out, "runner:", err)
		return 2
	}
	began := time.Now()
	dir, err := os.MkdirTemp("", "overlayd-test-")
	if err != nil {
		fmt.Fprintln(out, "runner:", err)
		return 1
	}
	defer os.RemoveAll(dir)

	failed := false
	var together, alone []job
	for _, p := range passes {
		jobs, err := p.jobs(ctx, dir, out)
		if err == nil && *strict && len(jobs) == 0 {
			err = errNoTests
		}
		if err != nil {
			failed = true
			fmt.Fprintf(out, "runner: pass %q: %v\n", p.text, err)
		}
		for _, j := range jobs {
			if quiet != nil && quiet.MatchString(j.test) {
				alone = append(alone, j)
			} else {
				together = append(together, j)
			}
		}
	}
	fmt.Fprintf(out, "# built %d tests in %.0f s\n", len(together)+len(alone), time.Since(began).Seconds())

	l := newLauncher(dir, *timeout)
	defer l.close()
	r := newReport(out, together, alone)
	test := func(j job) { r.add(l.run(ctx, j)) }
	schedule(ctx, together, *most, idleMeter(), test)
	if len(alone) > 0 {
		fmt.Fprintf(out, "# %d tests run alone, after %.0f s\n", len(alone), time.Since(began).Seconds())
		schedule(ctx, alone, 1, idleMeter(), test)
	}
	if ctx.Err() != nil || !r.finish(time.Since(began), *strict) || failed {
		return 1
	}
	return 0
}
