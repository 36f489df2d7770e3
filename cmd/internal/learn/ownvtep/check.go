package ownvtep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Program is the student's command line, and the folder in which it runs. An empty Dir is the current one.
type Program struct {
	Args []string
	Dir  string
}

// Result is the outcome of a Check. Its texts are safe for a terminal.
type Result struct {
	Passed        bool
	Stage         string // the failed stage, which may precede the requested one
	Expected, Saw string // one line each; after a pass, Expected is the goal of the stage
	Detail        string // several lines, or none: the bytes side by side, and the end of the program's output
}

// failure is a mistake of the student's. Any other error is trouble with the lab.
type failure struct {
	expected, saw, detail string
	payload, frame        []byte // if frame is set: a wrong UDP payload, to be shown beside the kernel's for that frame
}

func (f *failure) Error() string { return "expected " + f.expected + ", saw " + f.saw }

// Check starts a program, tests all stages up to the given one, and stops it. It returns an error only if ctx ends or
// the lab or stage is unusable. The program's own failures are in the Result.
func Check(ctx context.Context, lab *testbed.Lab, stage string, program Program) (Result, error) {
	return check(ctx, lab, stage, program, defaultLimits())
}

func check(ctx context.Context, lab *testbed.Lab, stage string, program Program, l limits) (Result, error) {
	last := slices.Index(Stages(), stage)
	if last < 0 {
		return Result{}, fmt.Errorf("there is no VTEP stage %s: use one of %s", printable.Quote(stage), strings.Join(Stages(), ", "))
	}
	t := &trial{limits: l, stage: stage}
	err := t.run(ctx, lab, program, stages()[:last+1])
	var f *failure
	switch {
	case ctx.Err() != nil:
		return Result{}, ctx.Err()
	case err == nil:
		return Result{Passed: true, Expected: stages()[last].goal}, nil
	case !errors.As(err, &f):
		return Result{}, err
	}
	var broken string
	if t.stage != stage {
		broken = fmt.Sprintf("This belongs to the earlier step %q. Each check repeats the earlier steps.", t.stage)
	}
	var detail []string
	for _, part := range []string{broken, f.detail, t.output.tail()} {
		if part != "" {
			detail = append(detail, strings.TrimRight(part, "\n")+"\n")
		}
	}
	return Result{Stage: t.stage, Expected: f.expected, Saw: printable.Line(f.saw), Detail: strings.Join(detail, "\n")}, nil
}

// Run runs a program as Check does, but tests nothing and limits neither packets nor output. It returns nil when ctx
// ends, and an error when the program ends or is stopped before that.
func Run(ctx context.Context, lab *testbed.Lab, program Program, stdout, stderr io.Writer) error {
	s, err := openSite(lab)
	if err != nil {
		return err
	}
	defer s.close()
	p, err := start(ctx, s, program, stdout, stderr)
	if err != nil {
		return err
	}
	defer p.stop()
	p.watch(defaultLimits(), nil)
	fmt.Fprintf(stderr, "Your VTEP runs on %s, and %s has the address %v.\n", s.host.Name(), tapName, s.address.Addr())
	<-p.ctx.Done()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(p.ctx)
}
