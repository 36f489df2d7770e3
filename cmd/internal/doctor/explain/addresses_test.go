//test:background

package explain

import (
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// TestReferences checks that the source's node learns the given addresses, and that other requests stay readable for older releases.
func TestReferences(t *testing.T) {
	end := func(id string, ips ...string) *statev1.Endpoint { return &statev1.Endpoint{Id: id, Ips: ips} }
	web, db, two := end("w", "10.0.0.2", "fd42::2"), end("d", "10.0.0.3", "fd42::3"), end("t", "10.0.0.4", "10.0.0.5")
	for _, c := range []struct {
		from, to         *statev1.Endpoint
		fromText, toText string
		want             string
	}{
		{web, db, "web", "db", "w d <nil>"},
		{web, db, "10.0.0.2", "10.0.0.3", "w d <nil>"},
		{web, db, "web", "fd42::3", "w fd42::3=d <nil>"},
		{web, db, "fd42::2", "db", "w fd42::3=d <nil>"},
		{web, db, "web", "blue/fd42::3", "w fd42::3=d <nil>"},
		{web, db, "web", "fd42::99", "w fd42::3=d <nil>"}, // a service
		{web, two, "web", "10.0.0.5.blue", "w 10.0.0.5=t <nil>"},
		{two, db, "10.0.0.5", "db", "10.0.0.5=t d <nil>"},
		{two, db, "two", "db", "t d <nil>"},
		{end("s", "fd42::6"), db, "six", "fd42::3", "s d <nil>"},
		{web, end("", "192.0.2.2", "2001:db8::2"), "fd42::2", "h2", "w 2001:db8::2 <nil>"},
		{web, db, "10.0.0.2", "fd42::3", "different address families"},
		{two, db, "two", "fd42::3", "has no IPv6 address"},
	} {
		if got := fmt.Sprintln(references(c.from, c.to, addresses{given(c.fromText), given(c.toText)})); !strings.Contains(got, c.want) {
			t.Errorf("from %s to %s: %s", c.fromText, c.toText, got)
		}
	}
}
