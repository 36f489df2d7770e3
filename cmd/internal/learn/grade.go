package learn

import (
	"context"
	"fmt"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/exam"
	"github.com/overlayd/overlayd/internal/lab/userns"
	"github.com/overlayd/overlayd/internal/text/page"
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
	cmd.Flags().IntVar(&jobs, "jobs", 2*runtime.NumCPU(), "`number` of labs to run at once")
	return cmd
}

// gradeAll saves and prints the grades in the order of the submissions.
func gradeAll(ctx context.Context, all []exam.Submission, jobs int, results *exam.Results, p *page.Page) error {
	width, failed := 0, 0
	for _, s := range all {
		width = max(width, min(len(s.Name), 30))
	}
	err := inParallel(ctx, all, jobs, func(s exam.Submission) exam.Result {
		r, _ := exam.Grade(s) // its notes have the error
		return r
	}, func(_ exam.Submission, r exam.Result) error {
		if err := results.Add(r); err != nil {
			return err
		}
		if r.Graded {
			p.Printf("%-*s  %3d points  diagnosis %2d  repair %2d  fix.sh: %s\n",
				width, r.Name, r.Points, r.DiagnosisPoints, r.RepairPoints, r.Status)
		} else {
			failed++
			p.Printf("%-*s  %s\n", width, r.Name, p.Style(page.Red, "not graded"))
		}
		for _, note := range r.Notes {
			p.Printf("    %s\n", note)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d submissions could not be graded: remove the cause above, and grade them again", failed, len(all))
	}
	return p.Err()
}
