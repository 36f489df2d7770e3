package convert

import (
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Listings and policies have the names that they had before the cluster stored short IDs.
func TestAliases(t *testing.T) {
	const id, hex = "0123456789ab", "aabbccddeeff"
	for name, c := range map[string]struct {
		container    *statev1.Container
		stored, want []string
	}{
		"another runtime":   {nil, []string{id, "web"}, []string{id, "web"}},
		"Docker":            {&statev1.Container{Name: "web"}, []string{id, "twelve-chars", "web", id}, []string{"twelve-chars", "web"}},
		"a name like an ID": {&statev1.Container{Name: "AABBCCDDEEFF"}, []string{id, hex}, []string{hex}},
		"such an alias":     {&statev1.Container{Name: "web", Services: []string{hex}}, []string{id, hex}, []string{hex}},
		"such a host name":  {&statev1.Container{Name: "web"}, []string{id, hex}, []string{id, hex}},
		"a task":            {&statev1.Container{Name: "Web.1.x", Task: "x"}, []string{id, "web.1.x"}, nil},
	} {
		e := &statev1.Endpoint{Aliases: slices.Clone(c.stored), Container: c.container}
		if got := Aliases(e); !slices.Equal(got, c.want) || !slices.Equal(e.Aliases, c.stored) {
			t.Errorf("%s: the aliases are %v, want %v; the endpoint has %v", name, got, c.want, e.Aliases)
		}
	}
}
