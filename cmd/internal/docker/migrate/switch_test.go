package migrate

import (
	"strings"
	"testing"
)

func TestWhoRestartsOnce(t *testing.T) {
	nginx := func(env string) string { return containerSpec(`"Image":"nginx:1","Env":["` + env + `"]`) }
	setting := containerSpec(`"Args":["--providers.swarm.network=edge"]`)
	for name, c := range map[string]struct {
		services map[string][]string // all on edge
		want     string
	}{
		"replicas are peers":                {map[string][]string{"web": nil}, ""},
		"start-first loses nothing":         {map[string][]string{"web": {one, gentle}}, ""},
		"a single replica":                  {map[string][]string{"web": nil, "cache": {one}}, "cache"},
		"data comes first":                  {map[string][]string{"cache": {one}, "db": {one, volume}}, "db"},
		"Traefik and a database":            {map[string][]string{"proxy": {setting}, "web": {routed}, "db": {one, volume}}, "db proxy"},
		"Traefik before its backend":        {map[string][]string{"proxy": {setting}, "web": {one, routed}}, "proxy"},
		"Traefik with a file":               {map[string][]string{"proxy": {one, traefik}, "web": {one, routed}}, "web"},
		"two Traefiks":                      {map[string][]string{"a": {setting}, "b": {setting}, "web": {routed}}, ""},
		"Traefik names the database":        {map[string][]string{"proxy": {setting, containerSpec(`"Env":["KV=db:6379"]`)}, "db": {one, volume}}, "proxy"},
		"nginx and a database":              {map[string][]string{"proxy": {hostPort, nginx("TO=web")}, "web": nil, "db": {one, volume}}, "db proxy"},
		"nginx resolves its backend once":   {map[string][]string{"proxy": {nginx("TO=web")}, "web": {one}}, ""},
		"nginx with unknown backends":       {map[string][]string{"proxy": {nginx("A=b")}, "web": {one}}, ""},
		"a database is no backend of it":    {map[string][]string{"proxy": {nginx("A=b")}, "db": {one, volume}}, "db"},
		"a service without tasks is no use": {map[string][]string{"web": {`"Mode":{"Replicated":{"Replicas":0}}`}}, ""},
	} {
		m := newModel(t)
		m.addServices("edge", c.services)
		for _, o := range []Options{forward, back} {
			var got []string
			for _, s := range plan(m.snapshot, o).Services {
				if s.Restarts == 1 {
					got = append(got, s.Name)
				}
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("%s, with rollback %t: got %q, want %q", name, o.Rollback, got, c.want)
			}
			m.finish(o)
		}
	}
}

// If the twin is broken, a client is healthy again only once its server is back.
func TestRollbackOfFailingServicesBeginsWithServers(t *testing.T) {
	m := newModel(t)
	m.addService("db", "edge", one, volume)
	web := m.addService("web", "edge", containerSpec(`"Env":["DB=db"]`))
	m.finish(forward)
	web.tasks[0].Status.State = "failed"
	if got := steps(plan(m.snapshot, back)); !strings.HasPrefix(got, "attach db, attach web") {
		t.Errorf("the rollback is %s", got)
	}
}

func TestSwitchingBackendChangesItsLabelWithItsNetwork(t *testing.T) {
	m := newModel(t)
	m.addService("proxy", "edge", traefik)
	web := m.addService("web", "edge", one, routed, edgeLabel)
	for m.advance(forward) {
		if !web.Spec.on("id-" + web.Spec.Labels[dockerLabel]) {
			t.Fatalf("the label names no network of %s", web.Spec.raw)
		}
	}
}
