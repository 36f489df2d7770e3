package migrate

import (
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestCandidates(t *testing.T) {
	for placement, want := range map[string]string{
		`"Constraints":["node.role == Manager"]`:                     "h1",
		`"Constraints":["Node.Hostname!=h1"]`:                        "h2",
		`"Constraints":["node.labels.Zone==a"]`:                      "h1",
		`"Constraints":["node.labels.zone==a"]`:                      "",
		`"Constraints":["node.labels.Zone!=a","engine.labels.x==1"]`: "h2",
		`"Constraints":["node.ip==192.0.2.0/31"]`:                    "h1",
		`"Constraints":["node.ip!=192.0.2.1"]`:                       "h2",
		`"Platforms":[{"Architecture":"arm64","OS":"linux"}]`:        "h2",
		`"Platforms":[{"Architecture":"amd64"},{"OS":"windows"}]`:    "h1",
		`"Constraints":["node.platform.os==linux"],"Platforms":[{}]`: "h1 h2",
	} {
		m := newModel(t)
		m.nodes[0].Spec.Labels, m.nodes[1].Description.Engine.Labels = map[string]string{"Zone": "a"}, map[string]string{"x": "1"}
		for i, arch := range []string{"x86_64", "aarch64"} {
			m.nodes[i].Description.Platform.Architecture, m.nodes[i].Description.Platform.OS = arch, "linux"
		}
		s := m.addService("x", "edge", `"TaskTemplate":{"Placement":{`+placement+`}}`)
		if got := strings.Join(m.candidates(&s.Spec), " "); got != want {
			t.Errorf("%s: got %q, want %q", placement, got, want)
		}
	}
}

func TestHoldChanges(t *testing.T) {
	for _, c := range []struct {
		availability string
		held, wanted bool
		want         string
	}{
		{"active", false, true, "pause true"},
		{"pause", false, true, ""}, // the operator's pause has to outlast the migration
		{"pause", false, false, ""},
		{"pause", true, true, ""},
		{"pause", true, false, "active false"},
		{"drain", true, false, "drain false"},
	} {
		nodes, ids, got := newModel(t).nodes[:1], []string{"other"}, ""
		nodes[0].Spec.Availability = c.availability
		if c.held {
			nodes[0].Spec.Labels = map[string]string{marks.Paused: "true"}
		}
		if c.wanted {
			ids = []string{"h1"}
		}
		for _, n := range holdChanges(nodes, ids) {
			got = fmt.Sprint(n.Spec.Availability, " ", n.isHeld())
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestJudgePaths(t *testing.T) {
	lost, unknown := judgePaths([]string{"a", "b", "c", "d"}, []*overlaydv1.PathTest{
		{Node: "a", Reached: []string{"b", "c", "d"}, Lost: []string{"drained"}},
		{Node: "b", Reached: []string{"d"}},
		{Node: "c", Lost: []string{"a"}},
	})
	if got := fmt.Sprint(lost, unknown); got != "[a and c] [b and c c and d]" {
		t.Errorf("the lost and the unknown paths are %s", got)
	}
}

// The constraints of a migration that 0.5.0 has begun end with the next restart, while the other nodes are paused.
func TestConstraintsOfOlderRelease(t *testing.T) {
	m := newModel(t)
	s := m.addService("db", "edge", one, volume, `"Labels":{"overlayd.v1.added-constraints":"node.id==h1"}`,
		`"TaskTemplate":{"Placement":{"Constraints":["node.role!=x","node.id==h1"]}}`)
	m.advance(forward)
	for _, step := range plan(m.snapshot, forward).Steps {
		if step.moved != nil && fmt.Sprint(step.pause) != "[h2]" {
			t.Errorf("%s pauses %v", step.Action, step.pause)
		}
	}
	m.finish(forward)
	if got := fmt.Sprint(s.Spec.Labels, s.Spec.TaskTemplate.Placement.Constraints); got != "map[] [node.role!=x]" {
		t.Errorf("the labels and constraints are %s", got)
	}
}

// A task that is still stopping must not get a successor, although its node has not found the new leader yet.
func TestTasksCountDuringAnElection(t *testing.T) {
	m := newModel(t)
	s := m.addService("db", "edge")
	m.nodes[0].Status.State, m.nodes[1].Status.State = "down", "unknown"
	if got := onLiveNodes(s.tasks, m.nodes); len(got) != 1 || got[0].NodeID != "h2" {
		t.Errorf("the tasks are %+v", got)
	}
}
