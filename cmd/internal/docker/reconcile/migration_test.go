package reconcile

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

func TestMigrationFindings(t *testing.T) {
	add := func(w *swarmState, name, state string, networks ...string) {
		s, task := dockerapi.Service{ID: name}, dockerapi.Task{ServiceID: name, DesiredState: "running"}
		s.Spec.Name, task.Status.State = name, state
		for _, id := range networks {
			s.Spec.TaskTemplate.Networks = append(s.Spec.TaskTemplate.Networks, dockerapi.Attachment{Target: id})
		}
		w.services, w.tasks[name] = append(w.services, s), task
	}
	ledger := func(key string) func(*swarmState) {
		return func(w *swarmState) { w.migration.ledger = map[string]string{key: "{}"} }
	}
	marked := func(availability string) func(*swarmState) {
		var n dockerapi.Node
		n.Spec.Availability, n.Spec.Labels = availability, map[string]string{"overlayd.v1.paused-by-migration": "true"}
		return func(w *swarmState) { w.migration.paused = []dockerapi.Node{n} }
	}
	for name, c := range map[string]struct {
		change func(*swarmState)
		want   string
	}{
		"on both networks": {func(w *swarmState) { add(w, "web", "running", "old", "new") }, ""},
		"a finished job":   {func(w *swarmState) { add(w, "seed", "complete", "old") }, ""},
		"an old file":      {func(w *swarmState) { add(w, "web", "running", "old") }, "on edge (web) do not reach those on edge-overlayd (proxy)"},
		"unfinished":       {ledger("overlayd.v1.moving"), "--in-place"},
		"moved":            {ledger("overlayd.v1.moved.edge-overlayd"), ""},
		"created again":    {ledger("overlayd.v1.moved.edge"), "Docker has created it again"},
		"paused":           {marked("pause"), "gets no new tasks"},
		"active again":     {marked("active"), ""},
		"unknown":          {func(w *swarmState) { w.migration.err = errors.New("no") }, "unknown"},
	} {
		w := &swarmState{tasks: map[string]dockerapi.Task{}, networks: []dockerapi.Network{
			{ID: "old", Name: "edge", Driver: "overlay"}, {ID: "new", Name: "edge-overlayd", Driver: dockerapi.StackDriver},
		}}
		add(w, "proxy", "running", "new")
		c.change(w)
		found := &changes{conflicts: failures{}}
		planMigration(w, found)
		got := errors.Join(found.conflicts[cutOffCheck], found.conflicts[migrationCheck])
		if (got == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}
