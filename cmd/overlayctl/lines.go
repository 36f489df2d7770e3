package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/template"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// addLines gives a listing the flags --quiet and --format, which print one line for each row.
func (a *app) addLines(cmd *cobra.Command) {
	cmd.Flags().BoolFuncP("quiet", "q", "print only names, one per line", func(string) error {
		a.output = formatLines
		return nil
	})
	cmd.Flags().Func("format", "print each row with a Go `template`, such as '{{.Name}} {{.Id}}'", func(text string) (err error) {
		a.output = formatLines
		a.line, err = template.New("--format").Funcs(template.FuncMap{"join": strings.Join}).Parse(strings.ReplaceAll(text, `\t`, "\t"))
		if err == nil && !strings.Contains(text, "{{") {
			err = errors.New("it names no field: write one as {{.Name}}, or use -o for json and yaml")
		}
		return err
	})
	completeFlag(cmd, "format", completeNothing())
	cmd.MarkFlagsMutuallyExclusive("quiet", "format", "output")
}

// listed is a node, a network or an endpoint.
type listed interface {
	proto.Message
	GetName() string
	GetId() string
}

// printLines prints one line per row, for scripts. If the template fails, it prints nothing.
func printLines[T listed](a *app, rows []T) error {
	var out strings.Builder
	for _, row := range rows {
		printable.Message(row) // escape the row, not the output: the template may contain intentional control characters
		if a.line == nil {
			out.WriteString(cmp.Or(row.GetName(), row.GetId()))
		} else if err := a.line.Execute(&out, row); err != nil {
			return fmt.Errorf("%w: the fields are those of -o json with a capital first letter, such as .Name and .Id", err)
		}
		out.WriteByte('\n')
	}
	_, err := io.WriteString(printable.Raw(a.stdout), out.String())
	return err
}
