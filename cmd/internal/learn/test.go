package learn

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/internal/lab/userns"
	"github.com/overlayd/overlayd/internal/text/page"
	"github.com/overlayd/overlayd/internal/text/printable"
)

func testCommand() *cobra.Command {
	var seed string
	var jobs int
	cmd := &cobra.Command{
		Use:   "test [LESSON or FOLDER]...",
		Short: "Prove that a lesson's checks fail, pass and reject shortcuts as they should",
		Long: `test plays lessons, by default all of the course. For each step it proves that
the checks fail at first, pass after the solution, and fail after each wrong
solution. It also proves that the lesson can be resumed. Every trial gets a new
lab. Your progress stays as it is. The exit code is 1 if a trial failed.`,
		ValidArgsFunction: completeLesson,
		Example:           "  overlayctl learn test ./my-lesson",
		RunE: func(cmd *cobra.Command, args []string) error {
			if jobs < 1 {
				return fmt.Errorf("--jobs %d: give 1 or more", jobs)
			}
			if !cmd.Flags().Changed("seed") {
				seed = rand.Text()[:6]
			}
			if len(args) == 0 {
				for _, s := range lesson.Course() {
					args = append(args, s.ID())
				}
			}
			var all []trial
			for _, id := range args {
				source, err := lesson.Find(id)
				if err != nil {
					return err
				}
				l, err := source.Load(seed, nil)
				if err != nil {
					return err
				}
				all = append(all, trialsOf(l, seed)...)
			}
			return runTrials(cmd.Context(), all, jobs, page.New(cmd.OutOrStdout()))
		},
	}
	cmd.Flags().StringVar(&seed, "seed", "", "`text` from which the values are drawn (default: random)")
	cmd.Flags().IntVar(&jobs, "jobs", 2*runtime.NumCPU(), "`number` of labs to run at once")
	return cmd
}

// runTrials runs each trial in a space of its own, and prints their reports in order.
func runTrials(ctx context.Context, all []trial, jobs int, p *page.Page) error {
	type outcome struct {
		report string
		passed bool
		err    error
	}
	failed, heading := 0, ""
	err := inParallel(ctx, all, jobs, func(t trial) (o outcome) {
		o.report, o.passed, o.err = runTrial(t)
		return o
	}, func(t trial, o outcome) error {
		if o.err != nil {
			return o.err
		}
		if heading != t.Lesson {
			heading = t.Lesson
			p.Printf("%s\n", p.Style(page.Bold, heading))
		}
		p.Printf("%s", o.report)
		if !o.passed {
			failed++
		}
		return nil
	})
	if err != nil {
		return err
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d trials failed; --seed %s draws the same values again", failed, len(all), printable.Shell(all[0].Seed))
	}
	p.Printf("\n%s (--seed %s)\n", p.Style(page.Green, fmt.Sprintf("All %d trials passed", len(all))), printable.Shell(all[0].Seed))
	return p.Err()
}

func runTrial(t trial) (report string, passed bool, err error) {
	space, err := userns.New()
	if err != nil {
		return "", false, err
	}
	defer space.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return "", false, err
	}
	defer r.Close()
	var text strings.Builder
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(&text, r) // ends with the trial
	}()
	spec, _ := json.Marshal(t) // strings and numbers
	code, err := space.Run(userns.Command{Args: []string{trialName, string(spec)}, Files: [3]*os.File{nil, w, w}})
	w.Close()
	<-copied
	return text.String(), code == 0, err
}
