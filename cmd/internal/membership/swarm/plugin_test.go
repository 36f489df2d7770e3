package swarm

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

func TestNodesWithoutPlugin(t *testing.T) {
	var nodes []dockerapi.Node
	err := json.Unmarshal([]byte(`[
		{"Spec":{"Role":"manager"}, "Status":{"State":"ready"}, "Description":{"Hostname":"fine","Engine":{"Plugins":[{"Name":"overlayd:swarm"}]}}},
		{"Spec":{"Role":"manager","Availability":"drain"}, "Status":{"State":"ready"}, "Description":{"Hostname":"drained-manager"}},
		{"Spec":{"Role":"manager"}, "Status":{"State":"down"}, "Description":{"Hostname":"down"}},
		{"Spec":{"Role":"worker","Availability":"drain"}, "Status":{"State":"ready"}, "Description":{"Hostname":"drained-worker"}},
		{"Spec":{"Role":"worker","Availability":"active"}, "Status":{"State":"ready"}, "Description":{"Hostname":"new"}}]`), &nodes)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range sortByRole(nodes).findings() {
		got = append(got, f.Weight+": "+f.Problem)
	}
	want := []string{
		"risk: these Swarm managers lack the plugin overlayd:swarm: drained-manager",
		"notice: these Swarm workers lack the plugin overlayd:swarm: new",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
