package rules

import (
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func database(name, node string, volumes ...string) facts.DataContainer {
	c := facts.DataContainer{Node: node, Name: name, DockerNetwork: "shop_default"}
	for _, v := range volumes {
		c.Volumes = append(c.Volumes, facts.LocalVolume{Name: v, Target: "/data"})
	}
	return c
}

func unreadDatabase(node string) facts.DataContainer {
	return facts.DataContainer{Node: node, Name: "db", Unread: node + " does not answer"}
}

func behindDB(all ...facts.DataContainer) func(snap) {
	return func(s snap) {
		s.Daemon = &facts.Daemon{SharedNames: []facts.SharedName{{Network: "shop", Names: []string{"db", "pg"}, Containers: all}}}
	}
}

func TestSplitData(t *testing.T) {
	const risk = "risk split_data"
	first := database("a", "h1", "v")
	second := func(change func(*facts.DataContainer)) func(snap) {
		c := database("b", "h2", "v")
		change(&c)
		return behindDB(first, c)
	}
	inFolder := func(name string) facts.DataContainer {
		c := database(name, "h1", name)
		c.Volumes[0].Folder = "/srv"
		return c
	}
	check(t,
		row{"two hosts", behindDB(first, database("b", "h2", "v")), risk, "the name db (also pg) on network shop leads to|" +
			"a on h1 (volume v at /data), b on h2 (volume v at /data)|different data|keep a on h1: on h2 run `docker stop b`. "},
		row{"three hosts", behindDB(first, database("b", "h2", "v"), database("c", "h2", "v"), database("d", "h3", "v")), risk,
			"on h2 run `docker stop b; docker stop c`, on h3 run `docker stop d`"},
		row{"two volumes of one host", behindDB(first, database("b", "h1", "w")), risk, "on h1 run `docker stop b`"},
		row{"one volume of one host", behindDB(first, database("b", "h1", "v")), "", ""},
		row{"one folder under two names", behindDB(inFolder("a"), inFolder("b")), "", ""},
		row{"only one has a further volume", behindDB(first, database("b", "h1", "v", "w")), "", ""},
		row{"each has a further volume", behindDB(database("a", "h1", "v", "x"), database("b", "h1", "v", "w")), risk, ""},
		row{"who shares the kept volume stays", behindDB(first, database("b", "h1", "v"), database("c", "h2", "v")), risk,
			"keep a on h1: on h2 run `docker stop c`. "},
		row{"only one has data", behindDB(first, database("b", "h2")), "", ""},
		row{"--rm", second(func(c *facts.DataContainer) { c.AutoRemove = true }), risk, "run `docker network disconnect shop_default b`. "},
		row{"restart: always", second(func(c *facts.DataContainer) { c.Restarts = true }), risk,
			"`docker update --restart=unless-stopped b; docker stop b`"},
		row{"anonymous", second(func(c *facts.DataContainer) {
			c.Volumes[0].Name, c.Volumes[0].Anonymous = strings.Repeat("f", 64), true
		}),
			risk, "(anonymous volume ffffffffffff at /data)"},
		row{"odd names", second(func(c *facts.DataContainer) {
			c.Name, c.Volumes[0] = "b $x", facts.LocalVolume{Folder: "/a\x1b", Target: "/d"}
		}),
			risk, `(folder /a\x1b at /d)|docker stop 'b $x'`},
		row{"the other is unread", behindDB(first, unreadDatabase("h2")), risk, "may lead|db on h2 (h2 does not answer) are unknown"},
		row{"a third is unread", behindDB(first, database("b", "h2", "v"), unreadDatabase("h3")), risk, "docker stop b|db on h3 (h3 does"},
		row{"no sign of data", behindDB(unreadDatabase("h1"), database("b", "h2")), "", "Left out: whether the name db on network shop"},
		row{"the other has stopped", behindDB(first), "", ""},
	)
}

// The nodes know different things about one name.
func TestSplitDataOncePerName(t *testing.T) {
	a, b, c := database("a", "h1", "v"), database("b", "h2", "v"), database("c", "h3", "v")
	var hosts []snap
	for _, view := range []struct {
		node string
		sees func(snap)
	}{
		{"h1", behindDB(a, unreadDatabase("h2"), unreadDatabase("h3"))},
		{"h2", behindDB(unreadDatabase("h1"), b, c)},
		{"h3", behindDB(a, b, c)},
	} {
		s := &facts.Snapshot{Node: view.node}
		view.sees(s)
		hosts = append(hosts, s)
	}
	res := Diagnose(hosts...)
	if len(res.Findings) != 1 {
		t.Fatalf("the findings are %v", res.Findings)
	}
	f := res.Findings[0]
	if cause.Of(f).ID != cause.SplitData || f.Arguments["unread"] != "" || !slices.Equal(merge.Nodes(f), []string{"h1", "h2", "h3"}) {
		t.Errorf("the finding is %v", f)
	}
	for container, want := range map[string]int{"a": 1, "web": 0} {
		focused := &overlaydv1.DiagnoseResponse{Findings: res.Findings, Watch: &overlaydv1.Watch{Container: container, Nodes: []string{"h1"}}}
		merge.Focus(focused)
		if len(focused.Findings) != want || merge.FocusFails(focused) {
			t.Errorf("--container %s has %v", container, focused.Findings)
		}
	}
}
