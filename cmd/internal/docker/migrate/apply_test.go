//test:background

package migrate

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"
)

func TestJudge(t *testing.T) {
	for name, c := range map[string]struct {
		change func(s, before *service)
		final  bool
		want   string
	}{
		"converged":    {func(_, _ *service) {}, true, "<nil>"},
		"monitored":    {func(s, _ *service) { s.UpdateStatus.State = "updating" }, false, "in progress"},
		"not begun":    {func(s, before *service) { s.tasks = before.tasks }, false, "2 of its tasks still"},
		"starting":     {func(s, _ *service) { s.tasks[0].Status.State = "starting" }, false, "1 of its 2"},
		"paused":       {func(s, _ *service) { s.UpdateStatus.State = "paused" }, true, "paused"},
		"redeployed":   {func(s, before *service) { s.Spec = before.Spec }, true, "something else"},
		"rolling back": {func(s, before *service) { s.Spec, s.UpdateStatus.State = before.Spec, "rollback_started" }, false, "rolled"},
		"rolled back":  {func(s, before *service) { s.Spec, s.UpdateStatus.State = before.Spec, "rollback_completed" }, true, "rolled"},
		"an old task drains": {func(s, before *service) {
			before.tasks[0].DesiredState = "shutdown"
			s.tasks = append(s.tasks, before.tasks[0])
		}, false, "1 of its tasks still"},
	} {
		m := newModel(t)
		s := m.addService("web", "edge")
		m.advance(forward)
		before, step := *s, plan(m.snapshot, forward).Steps[0]
		m.advance(forward)
		m.replaceTasks(s)
		c.change(s, &before)
		if final, err := judge(s, step.edit, step.moved); final != c.final || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v and %v", name, final, err)
		}
	}
}

func TestRunStopsWhenAChangeIsUndone(t *testing.T) {
	m, done := newModel(t), history{}
	m.addService("web", "edge")
	m.advance(forward)
	if group, err := done.next(plan(m.snapshot, forward)); err != nil || len(group) != 1 {
		t.Fatal(group, err)
	}
	if _, err := done.next(plan(m.snapshot, forward)); err == nil {
		t.Error("the service is attached a second time")
	}
}

func TestProbesCompareBothNetworks(t *testing.T) {
	x := target{service: "db", from: netip.MustParseAddr("10.0.1.2"), to: netip.MustParseAddr("10.255.255.2"), ports: []uint16{5432}}
	for _, c := range []struct {
		from, to answer
		want     string
	}{
		{accepted, accepted, "<nil>"}, {refused, refused, "<nil>"}, {silent, refused, "<nil>"}, {silent, silent, "<nil>"},
		{accepted, refused, "listen on all addresses"}, {accepted, silent, "answers at"}, {refused, silent, "answers at"},
	} {
		err := probeAll([]target{x}, func(to netip.AddrPort) answer { return map[netip.Addr]answer{x.from: c.from, x.to: c.to}[to.Addr()] })
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// FuzzSettings puts any text where a plan reads that of users.
func FuzzSettings(f *testing.F) {
	for _, seed := range []string{"--providers.swarm.network=edge", "db:99999", "on", "a: b #", "tasks.web.edge", "$x\n"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		text = strings.ToValidUTF8(text, "")
		m := newModel(t)
		s := m.addService("shop_web", "edge shop_default", routed)
		d := s.Spec.document()
		d.object("TaskTemplate").object("ContainerSpec")["Args"], m.network("shop_default").Labels["x"] = []string{text}, text
		m.setSpec(s, d)
		m.finish(forward)
		var file struct {
			Networks map[string]struct{ Labels map[string]any }
		}
		change := plan(m.snapshot, forward).Stacks[0].YAML
		if err := yaml.Unmarshal([]byte(change), &file); err != nil || file.Networks["default"].Labels["x"] != strings.ReplaceAll(text, "$", "$$") {
			t.Errorf("%s is read as %v (%v)", change, file, err)
		}
	})
}
