package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/printable"
)

// errLoss ends the program with exitFailure. What there is to say has been printed.
var errLoss = errors.New("something is lost")

func (a *app) doctorCommand() *cobra.Command {
	req := &overlaydv1.DiagnoseRequest{Test: true}
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Find out what is wrong, what it does to whom, and how to mend it",
		Long: `doctor lists what is wrong with the network of this host, the gravest first. It
exchanges test packets with the other hosts before: small ones and ones of full
size, with random content, in VXLAN and plain. That takes up to 3 seconds.

A loss costs packets, connections or changes of the cluster now. A risk may do
so. With a notice, overlayd copes by itself.

Exit codes: 0 if there is no loss, 1 if there is one or if overlayd does not
answer, 2 if the command line is wrong.`,
		Example: `  overlayctl doctor
  overlayctl doctor --cluster`,
		Args:              exactly(),
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return request(cmd, a, callTimeout, (*api.Client).Diagnose, req, func(res *overlaydv1.DiagnoseResponse) error {
				err := orData(a, a.printFindings)(res)
				if err == nil && len(res.Findings) > 0 && res.Findings[0].Weight == api.WeightLoss { // findings are sorted by severity
					return errLoss
				}
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&req.Cluster, "cluster", false, "examine all hosts of the cluster")
	a.addOutput(cmd)
	return cmd
}

// known returns what the doctor knows without a test. That it cannot be asked, as of an older daemon, is a finding too.
func known(ctx context.Context, c *api.Client) *overlaydv1.DiagnoseResponse {
	res, err := c.Diagnose(ctx, &overlaydv1.DiagnoseRequest{})
	if err != nil {
		res = &overlaydv1.DiagnoseResponse{Findings: []*overlaydv1.Finding{{
			Weight: api.WeightNotice, Check: "doctor", Problem: "the daemon cannot say what is wrong: " + api.Message(err), Remedy: "if it is of an older release, restart it",
		}}}
	}
	return res
}

// stepIndent is in front of all lines of a numbered paragraph but the first.
const stepIndent = "   "

func (a *app) printFindings(res *overlaydv1.DiagnoseResponse) error {
	printable.Message(res) // before the colours are added
	var out strings.Builder
	for i, f := range res.Findings {
		weight := capital(f.Weight)
		if a.colors {
			weight = paint(weight)
		}
		fold(&out, fmt.Sprintf("%d. %s on %s: ", i+1, weight, f.Node), stepIndent, f.Problem, a.prose())
		for _, part := range [][2]string{{"Effect: ", f.Effect}, {"Remedy: ", f.Remedy}} {
			if part[1] != "" {
				fold(&out, stepIndent+part[0], stepIndent, part[1], a.prose())
			}
		}
		out.WriteByte('\n')
	}
	if len(res.Findings) == 0 {
		fmt.Fprintf(&out, "Nothing is wrong on %s.\n", list(res.Nodes))
	} else {
		fmt.Fprintf(&out, "Examined: %s.\n", list(res.Nodes))
	}
	_, err := io.WriteString(printable.Raw(a.stdout), out.String())
	return err
}
