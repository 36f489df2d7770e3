package learn

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/assignment"
	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/internal/text/page"
	"github.com/overlayd/overlayd/internal/text/printable"
)

func assignCommand() *cobra.Command {
	var seed, student, file string
	var restart bool
	cmd := &cobra.Command{
		Use:   "assign --seed TEXT LESSON",
		Short: "Make a lesson an assignment that you can grade",
		Long: `assign writes the file for your students: the lesson without its answers, hints
and solutions. The seed and each student's name draw a variant. Keep the seed,
because learn grade needs it.

assign first grades the lesson's own solutions on this machine, and fails unless
they earn all points.`,
		Example: "  overlayctl learn assign --seed SECRET black-hole\n" +
			"  overlayctl learn assign --seed SECRET --key s1234 ./my-lesson",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completeLesson,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && meansLessonFolder(cmd) {
				return play(cmd.Name(), restart)
			}
			if len(args) == 0 {
				return errors.New("assign needs a lesson: give its name, its number or its folder")
			}
			master, err := findMaster(args[0], seed)
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("key") {
				return assign(cmd.Context(), master, cmp.Or(file, master.Public.Name+assignment.Extension), page.New(cmd.OutOrStdout()))
			}
			key, err := master.Key(student)
			if err != nil {
				return err
			}
			_, err = fmt.Fprint(cmd.OutOrStdout(), key.Text())
			return err
		},
	}
	cmd.Flags().StringVar(&seed, "seed", "", "`text` from which the variants are drawn (required)")
	cmd.Flags().StringVar(&student, "key", "", "only print a file that earns all points for the student with this `name`")
	cmd.Flags().StringVar(&file, "file", "", "`path` of the students' file (default: LESSON.assignment)")
	cmd.MarkFlagsMutuallyExclusive("key", "file")
	cmd.Flags().BoolVar(&restart, "restart", false, "begin the lesson in the folder assign at its first step")
	cmd.Flags().Lookup("restart").Hidden = true
	cmd.MarkFlagsMutuallyExclusive("restart", "seed")
	return cmd
}

// meansLessonFolder reports whether `learn assign` has its meaning of 0.5.0, where it starts the lesson in the folder of that name.
func meansLessonFolder(cmd *cobra.Command) bool {
	if slices.ContainsFunc([]string{"seed", "key", "file"}, cmd.Flags().Changed) {
		return false
	}
	_, err := lesson.Find(cmd.Name())
	return err == nil
}

func findMaster(id, seed string) (assignment.Master, error) {
	source, err := lesson.Find(id)
	if err != nil {
		return assignment.Master{}, err
	}
	return assignment.New(source, seed)
}

func assign(ctx context.Context, master assignment.Master, file string, p *page.Page) error {
	if old, err := os.ReadFile(file); !errors.Is(err, fs.ErrNotExist) && !bytes.Equal(old, master.Bytes()) {
		return fmt.Errorf("%s exists already, with other content: move it away, or give another path with --file", file)
	}
	key, err := master.Key("key")
	if err != nil {
		return err
	}
	l, err := master.Assignment.Variant(key)
	if err != nil {
		return err
	}
	p.Printf("Grading the lesson's own solutions ...\n")
	outcomes, err := master.Request(l, key).Run(ctx)
	if err != nil {
		return err
	}
	report, grade := master.NewReport(l), assignment.Score(assignment.Submission{Work: key}, l, outcomes)
	if grade.Points < report.MaxPoints {
		p.Printf("\n%s\n", report.Feedback(grade))
		return errors.New("the lesson's own solutions miss points: docs/reference/assignments.md says what a replay needs of a lesson")
	}
	names, err := l.FileNames()
	if err := cmp.Or(err, durable.Write(file, durable.Bytes(master.Bytes())), os.Chmod(file, 0o644)); err != nil {
		return fmt.Errorf("write the students' file: %w: give another path with --file", err)
	}
	p.Printf("Wrote %s: %d steps, %d points.\nIt contains %s.\n", file, len(l.Steps), report.MaxPoints, strings.Join(names, ", "))
	if len(l.Values) == 0 {
		p.Printf("This lesson draws no values, so all students get the same variant.\n")
	}
	p.Printf("\nGive it to your students. Each runs:\n\n    overlayctl learn %s NAME\n", printable.Shell(filepath.Base(file)))
	return p.Err()
}
