package learn

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/handout"
	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
)

func handoutCommand() *cobra.Command {
	var solutions, markdown bool
	cmd := &cobra.Command{
		Use:   "handout LESSON",
		Short: "Export a lesson as a printable worksheet",
		Long: `handout writes a lesson to standard output, as one HTML page that needs no
other file. Open it in a browser to print it, or to save it as PDF. It has the
introduction, each step with room for the answer, the further reading and the
open task. Values that differ for each student appear as names or blanks.

LESSON is a name, a number, or the folder of your own lesson. None of its
scripts run.`,
		Example: "  overlayctl learn handout black-hole > black-hole.html\n" +
			"  overlayctl learn handout --solutions ./my-lesson > key.html",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeLesson,
		RunE: func(cmd *cobra.Command, args []string) error {
			source, err := lesson.Find(args[0])
			if err != nil {
				return err
			}
			outline, err := source.Outline()
			if err != nil {
				return err
			}
			render := (*handout.Handout).HTML
			if markdown {
				render = (*handout.Handout).Markdown
			}
			_, err = io.WriteString(cmd.OutOrStdout(), render(handout.New(outline, solutions)))
			return err
		},
	}
	cmd.Flags().BoolVar(&solutions, "solutions", false, "add the answers, solutions, explanations, hints and teacher's notes")
	cmd.Flags().BoolVar(&markdown, "markdown", false, "write Markdown instead of HTML")
	return cmd
}
