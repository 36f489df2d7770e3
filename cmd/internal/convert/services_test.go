package convert

import (
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Listings show what they showed before the cluster stored short IDs.
func TestAliases(t *testing.T) {
	const id, alias, name = "0123456789ab", "aabbccddeeff", "cafecafecafe"
	e := &statev1.Endpoint{Aliases: []string{id, alias, name, "twelve-chars"}}
	if got := Aliases(e); len(got) != len(e.Aliases) {
		t.Errorf("the aliases of another runtime's container are %v", got)
	}
	e.Container = &statev1.Container{Name: "CafeCafeCafe", Services: []string{alias}}
	if got, want := fmt.Sprint(Aliases(e)), fmt.Sprint([]string{alias, name, "twelve-chars"}); got != want || e.Aliases[0] != id {
		t.Errorf("the aliases are %s, want %s; the endpoint has %v", got, want, e.Aliases)
	}
}
