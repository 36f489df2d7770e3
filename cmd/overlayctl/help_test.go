package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func helpRoot(width int) *cobra.Command {
	return (&app{width: width, environment: environment{getenv: func(string) string { return "" }}}).newRoot()
}

func visit(cmd *cobra.Command, f func(*cobra.Command)) {
	if !cmd.Hidden {
		f(cmd)
		for _, sub := range cmd.Commands() {
			visit(sub, f)
		}
	}
}

func TestEveryCommandHasAValidExample(t *testing.T) {
	invocation, word := regexp.MustCompile(`overlayctl ((?:'[^']*'|[^|#>\n)])*)`), regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)
	visit(helpRoot(0), func(cmd *cobra.Command) {
		if !strings.Contains(cmd.Example, cmd.CommandPath()) || cmd.Parent() == cmd.Root() && cmd.GroupID == "" {
			t.Errorf("%s has no example or no group", cmd.CommandPath())
		}
		for _, m := range invocation.FindAllStringSubmatch(cmd.Example, -1) {
			words := word.FindAllString(m[1], -1)
			for i := range words {
				words[i] = strings.Trim(words[i], `'"`)
			}
			c, args, err := helpRoot(0).Find(words)
			if err = cmp.Or(err, c.ParseFlags(args), c.ValidateArgs(c.Flags().Args())); err != nil {
				t.Errorf("%s: %v", m[0], err)
			}
		}
	})
}

func TestHelpFitsTheTerminal(t *testing.T) {
	for _, columns := range []int{60, 80} {
		visit(helpRoot(columns), func(cmd *cobra.Command) {
			var out strings.Builder
			cmd.SetOut(&out)
			cmd.HelpFunc()(cmd, nil)
			_, usage, found := strings.Cut(out.String(), "\nUsage:")
			for line := range strings.SplitSeq(usage, "\n") {
				if !found || width(line) > columns && len(strings.Fields(line)) > 1 && !strings.Contains(cmd.Example+"  "+cmd.UseLine(), line) {
					t.Errorf("%s at %d columns: %q", cmd.CommandPath(), columns, line)
				}
			}
		})
	}
}

func TestExplainArguments(t *testing.T) {
	for args, want := range map[string]string{
		"db": "db  0", "db icmp": "db  0", "db:5432": "db tcp 5432", "db 5432": "db tcp 5432", "db 5432/tcp": "db tcp 5432", "db TCP/5432": "db tcp 5432",
		"blue/db:53/udp": "blue/db udp 53", "fd00::1:80": "fd00::1:80  0", "[fd00::1]:80": "fd00::1 tcp 80", "blue/[fd00::1]": "blue/fd00::1  0",
		"db:": "", "db:1 2": "", "db 0": "", "db 65536": "", "db 80/sctp": "", "db 80/": "", "db tcp": "", "db +80": "",
	} {
		req, got := new(overlaydv1.ExplainRequest), ""
		if explainArguments(req, strings.Fields("web "+args)) == nil {
			got = fmt.Sprint(req.To, " ", req.Protocol, " ", req.Port)
		}
		if got != want {
			t.Errorf("%s is read as %q, want %q", args, got, want)
		}
	}
}
