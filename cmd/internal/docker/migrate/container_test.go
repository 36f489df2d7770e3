package migrate

import (
	"strings"
	"testing"
)

func TestContainerCreatedOnTheNetwork(t *testing.T) {
	const id = "0123456789abcdef"
	for name, c := range map[string]struct {
		engine, mode, project string
		stays                 bool
		warning               string
	}{
		"connected later":   {engine: "28.5.2", mode: "bridge"},
		"a name like an ID": {engine: "28.5.2", mode: id[:2]},
		"by name":           {engine: "28.5.2+dfsg4", mode: "edge", stays: true, warning: "`--network edge-overlayd`. It stays on both"},
		"by ID":             {engine: "24.0.7", mode: id[:12], stays: true, warning: "It stays on both"},
		"by Compose":        {engine: "28.5.2", mode: "edge", project: "blog", stays: true, warning: "Compose project blog"},
		"an unknown engine": {engine: "dev", mode: "edge", stays: true, warning: "It stays on both"},
		"an older engine":   {engine: "24.0.6", mode: "edge", warning: "create it again"},
		"Debian 12":         {engine: "20.10.24+dfsg1", mode: "edge", warning: "create it again"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t)
			m.network("edge").ID = id
			m.addContainer("tool", true)
			tool := m.containers[0]
			tool.engine, tool.mode, tool.project = c.engine, c.mode, c.project
			first := plan(m.snapshot, forward)
			m.finish(forward)
			if !tool.on("edge-overlayd") || tool.on("edge") != c.stays {
				t.Errorf("the container is on %v", tool.networks)
			}
			for _, p := range []*Plan{first, plan(m.snapshot, forward)} {
				text := strings.Join(p.Warnings, "\n")
				if !strings.Contains(text, c.warning) || c.warning == "" && text != "" {
					t.Errorf("the warnings are %q, want %q", text, c.warning)
				}
			}
			m.finish(back)
			if !tool.on("edge") || m.network("edge-overlayd") != nil {
				t.Errorf("after the rollback the container is on %v", tool.networks)
			}
		})
	}
}

func TestRollbackKeepsTheTwinOfAContainer(t *testing.T) {
	m := newModel(t)
	m.addContainer("tool", true)
	m.finish(forward)
	tool := m.containers[0]
	tool.engine, tool.mode = "28.5.2", "edge-overlayd"
	m.finish(back)
	if !tool.on("edge") || !tool.on("edge-overlayd") || m.network("edge-overlayd") == nil {
		t.Errorf("the container is on %v, and the twin is %v", tool.networks, m.network("edge-overlayd"))
	}
}
