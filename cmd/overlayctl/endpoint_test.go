package main

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/apitest"
)

// Only a terminal is told that an endpoint has no name.
func TestEndpointWithoutName(t *testing.T) {
	for _, c := range []struct {
		flags          string
		terminal, told bool
	}{
		{"", true, true},
		{"", false, false},
		{"-o json", true, false},
		{"--name db", true, false},
	} {
		var out strings.Builder
		env := environment{stdout: &out, stderr: &out, getenv: func(string) string { return "" }}
		root := (&app{environment: env, output: formatTable, terminal: c.terminal}).newRoot()
		root.SetArgs(append(strings.Fields("endpoint add green --netns c2 "+c.flags), "--socket", serveCluster(t, apitest.NewCluster(now, cluster()))))
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		if told := strings.Contains(out.String(), "add it again with --name"); told != c.told {
			t.Errorf("%q, terminal=%v:\n%s", c.flags, c.terminal, &out)
		}
	}
}
