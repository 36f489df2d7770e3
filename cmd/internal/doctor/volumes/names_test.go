package volumes

import (
	"fmt"
	"strings"
	"testing"

	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

type endpoints = []*statev1.Endpoint

// container returns an endpoint with the ID NAME@NODE.
func container(name, node string, aliases ...string) *statev1.Endpoint {
	return &statev1.Endpoint{
		Id: name + "@" + node, Node: node, Ips: []string{"10.0.0.2"}, Aliases: append(aliases, name),
		Container: &statev1.Container{Name: name, Services: aliases},
	}
}

func TestSharedNames(t *testing.T) {
	task := func(node string) *statev1.Endpoint {
		return &statev1.Endpoint{Node: node, Container: &statev1.Container{Name: "db.1", Task: node, Services: []string{"db"}}}
	}
	plain := func(node string) *statev1.Endpoint {
		return &statev1.Endpoint{Id: "plain@" + node, Node: node, Aliases: []string{"db"}}
	}
	for name, c := range map[string]struct {
		endpoints endpoints
		want      string
	}{
		"alone":               {endpoints{container("a", "h1", "db"), container("b", "h2")}, ""},
		"a service":           {endpoints{container("a", "h1", "db"), container("b", "h2", "db")}, "[db] a@h1 b@h2"},
		"a container's name":  {endpoints{container("db", "h1"), container("db", "h2")}, "[db] db@h1 db@h2"},
		"one file twice":      {endpoints{container("a-db-1", "h1", "db"), container("a-db-1", "h2", "db")}, "[db a-db-1] a-db-1@h1 a-db-1@h2"},
		"on one host":         {endpoints{container("a", "h1", "db"), container("b", "h1", "db")}, "[db] a@h1 b@h1"},
		"only on other hosts": {endpoints{container("a", "h2", "db"), container("b", "h3", "db")}, ""},
		"tasks of a Swarm":    {endpoints{task("h1"), task("h2")}, ""},
		"without Docker":      {endpoints{plain("h1"), plain("h2")}, ""},
		"partly Docker":       {endpoints{container("db", "h1"), plain("h2")}, "[db] db@h1 plain@h2"},
		"two names": {
			endpoints{container("a", "h1", "db", "kv"), container("b", "h2", "db"), container("c", "h2", "kv")}, "[db] a@h1 b@h2 [kv] a@h1 c@h2",
		},
	} {
		var got []string
		for _, g := range sharedNames(c.endpoints, "h1") {
			got = append(got, fmt.Sprint(g.names))
			for _, e := range g.endpoints {
				got = append(got, e.Id)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
