package learn

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/learn/exam"
	"github.com/overlayd/overlayd/internal/page"
	"github.com/overlayd/overlayd/internal/userns"
)

func gradeCommand() *cobra.Command {
	var flags examFlags
	var name string
	var jobs int
	cmd := &cobra.Command{
		Use:   "grade --seed TEXT FOLDER",
		Short: "Grade the exams that students have handed in",
		Long: `FOLDER has a folder for each student, with diagnosis.txt and fix.sh. grade draws
each student's exam from the seed and the name of that folder. It runs fix.sh on
new hosts, in a jail that hides your files, and checks them. It writes the
results as CSV and JSON, and never replaces earlier ones.

The exit code is 1 if a submission could not be graded.`,
		Example: "  overlayctl learn grade --seed SECRET class",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			class, err := flags.class(true)
			if err != nil {
				return err
			}
			if jobs < 1 {
				return fmt.Errorf("--jobs %d: give 1 or more", jobs)
			}
			all, err := class.ReadClass(args[0])
			if err != nil {
				return err
			}
			space, err := userns.New() // if the system forbids that, one error is enough
			if err != nil {
				return err
			}
			space.Close()
			name = strings.TrimSuffix(strings.TrimSuffix(name, ".csv"), ".json")
			results, err := class.CreateResults(name)
			if err != nil {
				return err
			}
			defer results.Close()
			p := page.New(cmd.OutOrStdout())
			err = gradeAll(cmd.Context(), all, jobs, results, p)
			if len(results.Students) > 0 {
				p.Printf("\nWrote %s.csv and %s.json, with %d of %d submissions.\n", name, name, len(results.Students), len(all))
			}
			return err
		},
	}
	flags.add(cmd)
	cmd.Flags().StringVar(&name, "results", "grades", "write `NAME`.csv and NAME.json")
	cmd.Flags().IntVar(&jobs, "jobs", 2*runtime.NumCPU(), "how `many` labs run at once")
	return cmd
}

// gradeAll saves and prints the grades in the order of the submissions.
func gradeAll(ctx context.Context, all []exam.Submission, jobs int, results *exam.Results, p *page.Page) error {
	grades := make([]chan exam.Result, len(all))
	width := 0
	for i, s := range all {
		grades[i], width = make(chan exam.Result, 1), max(width, min(len(s.Name), 30))
	}
	go func() {
		var group errgroup.Group
		group.SetLimit(jobs)
		for i, s := range all {
			group.Go(func() error {
				defer close(grades[i])
				if ctx.Err() == nil {
					r, _ := exam.Grade(s) // its notes have the error
					grades[i] <- r
				}
				return nil
			})
		}
	}()
	failed := 0
	for _, grade := range grades {
		r := <-grade
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if err := results.Add(r); err != nil {
			return err
		}
		if r.Graded {
			p.Printf("%-*s  %3d points  diagnosis %2d  repair %2d  fix.sh: %s\n", width, r.Name, r.Points, r.DiagnosisPoints, r.RepairPoints, r.Status)
		} else {
			failed++
			p.Printf("%-*s  %s\n", width, r.Name, p.Style(page.Red, "not graded"))
		}
		for _, note := range r.Notes {
			p.Printf("    %s\n", note)
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d submissions could not be graded: remove the cause above, and grade them again", failed, len(all))
	}
	return p.Err()
}
