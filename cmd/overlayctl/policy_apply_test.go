package main

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestPolicyApplyKeepsMatchesOutOfPipes(t *testing.T) {
	const result, match = "Policy db of network blue is created.\n", "  select tier=db matches db\n"
	res := &overlaydv1.ApplyPoliciesResponse{Changes: []*overlaydv1.PolicyChange{{
		Name: "db", Network: "blue", Action: "created",
		Select: &overlaydv1.SelectorMatch{Selector: "tier=db", Containers: []string{"db"}, Count: 1},
	}}}
	for _, c := range []struct {
		terminal       bool
		stdout, stderr string
	}{
		{terminal: false, stdout: result, stderr: match},
		{terminal: true, stdout: result + match},
	} {
		var stdout, stderr strings.Builder
		a := &app{environment: environment{stdout: &stdout, stderr: &stderr}, terminal: c.terminal}
		if err := a.printApplied(res, false); err != nil {
			t.Fatal(err)
		}
		if stdout.String() != c.stdout || stderr.String() != c.stderr {
			t.Errorf("terminal=%v: stdout is %q and stderr %q, want %q and %q", c.terminal, &stdout, &stderr, c.stdout, c.stderr)
		}
	}
}
