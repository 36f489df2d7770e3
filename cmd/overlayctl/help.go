package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// addGroup adds commands under a heading of the help.
func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
	for _, c := range commands {
		c.GroupID = title
		root.AddCommand(c)
	}
}

// helpEntry matches a command or a flag of the help up to its description.
var helpEntry = lazyregexp.MustCompile(`^ {2,6}(?:-\S+(?: \S+)*  +|[a-z-]+ +)`)

// wrapHelp breaks the descriptions of commands and flags at the width of the terminal. Usage lines and examples stay whole.
func (a *app) wrapHelp(root *cobra.Command) {
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) {
		const narrowest = 30 // column of descriptions
		var out strings.Builder
		out.WriteString(strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short)) + "\n")
		for section := range strings.SplitSeq(strings.TrimSpace(cmd.UsageString()), "\n\n") {
			out.WriteByte('\n')
			for line := range strings.SplitSeq(section, "\n") {
				switch name := helpEntry.FindString(line); {
				case strings.HasPrefix(section, "Usage:"), strings.Contains(cmd.Example, line):
					out.WriteString(line + "\n")
				case name != "" && len(name)+narrowest > a.prose():
					out.WriteString(strings.TrimRight(name, " ") + "\n")
					fold(&out, "          ", "          ", line[len(name):], a.prose())
				default:
					fold(&out, name, strings.Repeat(" ", len(name)), line[len(name):], a.prose())
				}
			}
		}
		fmt.Fprint(cmd.OutOrStdout(), out.String())
	})
}

// inheritExamples gives a command group without examples the first example of each subcommand.
func inheritExamples(cmd *cobra.Command) {
	var lines []string
	for _, sub := range cmd.Commands() {
		inheritExamples(sub)
		examples := strings.Split(sub.Example, "\n")
		if i := slices.IndexFunc(examples, func(e string) bool { return strings.Contains(e, sub.CommandPath()) }); i >= 0 && !sub.Hidden {
			lines = append(lines, examples[i])
		}
	}
	cmd.Example = cmp.Or(cmd.Example, strings.Join(lines, "\n"))
}
