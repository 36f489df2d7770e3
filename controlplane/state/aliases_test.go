//test:background

package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Several endpoints may share an alias, and replicas receive it. An invalid alias changes nothing.
func TestAliases(t *testing.T) {
	w := newWorld(t)
	w.raise()
	red := w.network("red")
	var ids []string
	for i := range 2 {
		res := w.doBy(2, &statev1.AddEndpoint{Network: red.Id, Node: id(1), Name: fmt.Sprint("web", i), Aliases: []string{"pool", "a_b", "pool"}})
		if got := res.GetEndpoint().GetAliases(); !slices.Equal(got, []string{"a_b", "pool"}) {
			t.Fatalf("added with %q, %v", got, res.Error)
		}
		ids = append(ids, res.Endpoint.Id)
	}
	for _, bad := range []string{"", "Web", "a.b", "-a", strings.Repeat("a", 64), "a,b"} {
		res := w.doBy(2, &statev1.UpdateEndpoint{Id: ids[0], Aliases: &statev1.Aliases{Names: []string{"ok", bad}}})
		if res.GetError().GetField() != "update_endpoint.aliases.names[1]" {
			t.Errorf("%q: %v", bad, res)
		}
	}
	if res := w.doBy(2, &statev1.UpdateEndpoint{Id: ids[0], Aliases: &statev1.Aliases{}}); res.Error != nil || len(res.Endpoint.Aliases) != 0 {
		t.Errorf("taken away: %v", res)
	}
	if res := w.doBy(2, &statev1.UpdateEndpoint{Id: ids[1]}); res.Error != nil || len(res.Endpoint.Aliases) != 2 {
		t.Errorf("left alone: %v", res)
	}
	copied := NewReplica()
	if _, err := copied.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
		t.Fatal(err)
	}
	if e := copied.Endpoint(ids[1]); !slices.Equal(e.GetAliases(), []string{"a_b", "pool"}) {
		t.Errorf("a copy has %v", e)
	}
	_, want := w.Position()
	if _, sum := copied.Position(); sum != want {
		t.Error("the digest of a copy differs")
	}
}
