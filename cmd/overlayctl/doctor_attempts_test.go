package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestDoctorRefusesFlags(t *testing.T) {
	for line, want := range map[string]string{
		"--container=":                 "--container is empty",
		"--container web --cluster":    "leave out HOST and --cluster",
		"--container web 192.0.2.7":    "leave out HOST and --cluster",
		"--from h1.json --container a": "together with --save",
		"--watch 10ms":                 "from 1s to 5m",
		"--watch 1h":                   "from 1s to 5m",
	} {
		code, _, errs := call(t.Context(), nil, strings.Fields("doctor "+line)...)
		if code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %s", line, code, errs)
		}
	}
}

func TestAllClearCountsAttempts(t *testing.T) {
	for want, w := range map[string]*overlaydv1.Watch{
		"Watched 2 containers for 3s: of 18 attempts, none failed.":   {Containers: 2, Attempts: 18},
		"Watched 2 containers for 3s, and saw no attempts.":           {Containers: 2},
		"of a sample of 1,800 attempts":                               {Containers: 2, Attempts: 1800, Sampled: true},
		"Saw no attempts, because no container was found.":            {},
		"Watched 1 container on h2 for 3s: of 1 attempt, none failed": {Containers: 1, Attempts: 1, Nodes: []string{"h2"}},
	} {
		w.WatchMs = 3000
		if w.Nodes == nil {
			w.Nodes = []string{"h1", "h2"}
		}
		var out, errs strings.Builder
		a := &app{environment: environment{stdout: &out, stderr: &errs}}
		err := a.showFindings(&overlaydv1.DiagnoseResponse{Nodes: []string{"h1", "h2"}, Watch: w}, doctorFlags{}, true)
		if err != nil || out.String() != "Nothing is wrong on h1, h2.\n" || !strings.Contains(errs.String(), want) {
			t.Errorf("want %q; got %v, %q and %q", want, err, &out, &errs)
		}
	}
}

func TestExitCodeFollowsTheContainer(t *testing.T) {
	const name = "\x1b[2Jexample.com" // a container chooses what it looks up
	for _, failed := range []uint32{0, 2} {
		res := &overlaydv1.DiagnoseResponse{
			Nodes:    []string{"h1"},
			Findings: []*overlaydv1.Finding{{Weight: api.WeightLoss, Node: "h1", Problem: "another bridge does not forward"}},
			Watch:    &overlaydv1.Watch{Nodes: []string{"h1"}, Container: "web", Containers: 1, Attempts: 2, Failed: failed},
			Attempts: []*overlaydv1.Attempts{{Container: "web", Protocol: "dns", Name: name, Outcomes: map[string]uint32{"refused": 2}}},
		}
		var out strings.Builder
		err := (&app{environment: environment{stdout: &out, stderr: &out}}).showFindings(res, doctorFlags{}, true)
		if errors.Is(err, errLoss) != (failed > 0) || !strings.Contains(out.String(), `\x1b[2Jexample.com`) {
			t.Errorf("%d have failed: %v\n%s", failed, err, &out)
		}
	}
}

func TestNoAllClearBesideAFailure(t *testing.T) {
	for _, withDaemon := range []bool{false, true} {
		res := &overlaydv1.DiagnoseResponse{
			Nodes: []string{"h1"}, Watch: &overlaydv1.Watch{Nodes: []string{"h1"}, Containers: 2, Attempts: 3, Failed: 2},
			Attempts: []*overlaydv1.Attempts{
				{Container: "app", Outcomes: map[string]uint32{"refused": 2}, Failed: true},
				{Container: "web", Outcomes: map[string]uint32{"answered": 1}},
			},
		}
		var out strings.Builder
		err := (&app{environment: environment{stdout: &out, stderr: &out}}).showFindings(res, doctorFlags{}, withDaemon)
		text := out.String()
		clears := strings.Contains(text, "Nothing is wrong") || strings.Contains(text, "no fault")
		if err != nil || clears || !strings.Contains(text, "FAILS: 2 refused") || strings.Contains(text, "web") {
			t.Errorf("%v\n%s", err, text)
		}
	}
}

func TestFindingLeadsWithItsCause(t *testing.T) {
	const attempts = "app to db:5433: 2 of 2 refused"
	f := cause.Attempts.With(cause.Args{
		"place": "container db", "reason": "nobody listens", "attempts": attempts, "advice": "start it", "evidence": "NO_SOCKET on \x1b[2J",
	}).Finding()
	f.Node, f.Attempts = "h1", []string{attempts}
	var out strings.Builder
	res := &overlaydv1.DiagnoseResponse{Nodes: []string{"h1"}, Findings: []*overlaydv1.Finding{f}}
	err := (&app{environment: environment{stdout: &out}}).printFindings(res, true, false)
	const want = "1. Loss on h1: at container db: nobody listens\n   Failing: " + attempts + "\n   Remedy: start it\n" +
		"   Evidence: NO_SOCKET on \\x1b[2J\n\n"
	if err != nil || !strings.HasPrefix(out.String(), want) {
		t.Errorf("%v\n%s", err, &out)
	}
}
