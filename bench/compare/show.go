package compare

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/report"
)

func showCommand() *cobra.Command {
	var chart bool
	var page string
	cmd := &cobra.Command{
		Use:   "show [OLD] FILE",
		Short: "Show a run that --json has saved, or compare two runs",
		Long: "Show a run that --json has saved. With two files, compare the second run with the first, and say\n" +
			"which differences exceed the noise.",
		Example: "  overlayctl bench show bench.json\n  overlayctl bench show bench.json --html bench.html\n" +
			"  overlayctl bench show before.json after.json",
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case len(args) < 1 || len(args) > 2:
				return fmt.Errorf("show takes one JSON file or two, not %d", len(args))
			case chart && (len(args) > 1 || page != ""):
				return errors.New("--chart draws one run on standard output: leave out --html and the second file")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			var old, r *report.Report
			for _, path := range args {
				next, err := readReport(path)
				if err := cmp.Or(err, distinct(path, page)); err != nil {
					return err
				}
				old, r = r, next
			}
			switch out := cmd.OutOrStdout(); {
			case chart:
				return r.Chart(out)
			case page != "":
				file, err := createResult(page)
				if err != nil {
					return err
				}
				return file.write(func(w io.Writer) error { return r.HTML(w, old) })
			case old != nil:
				return r.PrintComparison(out, old)
			default:
				return r.Print(out)
			}
		},
	}
	cmd.Flags().BoolVar(&chart, "chart", false, "print an SVG image instead of tables")
	cmd.Flags().StringVar(&page, "html", "", "write a self-contained page with plots to this `file` instead of printing tables")
	return cmd
}

func readReport(path string) (*report.Report, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("show the results: %w", err)
	}
	defer f.Close()
	r, err := report.Decode(f)
	if err != nil {
		return nil, fmt.Errorf("show the results in %s: %v", path, err) // overlayctl would take a wrapped EOF for a lost daemon
	}
	return r, nil
}
