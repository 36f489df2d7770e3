package learn

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/internal/text/printable"
)

func newCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "new FOLDER",
		Short:   "Write a working lesson into a new folder, as a start for your own",
		Example: "  overlayctl learn new my-lesson",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			dir := filepath.Clean(args[0])
			switch err := lesson.Template().Copy(dir); {
			case errors.Is(err, fs.ErrExist):
				return fmt.Errorf("%s exists already: choose another name", dir)
			case err != nil:
				return fmt.Errorf("write the lesson: %w", err)
			}
			if !filepath.IsAbs(dir) {
				dir = "./" + dir // a bare name could select a built-in lesson
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), `Wrote a lesson into %s:

  lesson.md      the title, objectives, diagram, reading and open task
  scenario.yaml  the hosts
  draw.yaml      the values that differ for each student
  break.sh       the fault
  steps.yaml     questions, checks, hints and solutions

Play it:   overlayctl learn %[1]s
Prove it:  overlayctl learn test %[1]s
Print it:  overlayctl learn handout %[1]s > handout.html
`, printable.Shell(dir))
			return err
		},
	}
}
