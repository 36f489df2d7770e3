package watch

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// TestLookupsOfStoppedContainer has no resolv.conf. A name with a plus sign resolves.
func TestLookupsOfStoppedContainer(t *testing.T) {
	for queries, want := range map[string]string{
		"db.corp.test +db": "db 0",
		"db.corp.test db":  "db 1",
		"api.example.com":  "api.example.com 1",
		"db.prod.web.svc.cluster.local +db.prod.svc.cluster.local":                 "db.prod 0",
		"api.example.com.cluster.local api.example.com +mail.example.com":          "api.example.com 1, mail.example.com 0",
		"api.example.com.web.svc.local api.example.com.svc.local +api.example.com": "api.example.com 0",
	} {
		l := newLedger(nil)
		for query := range strings.FieldsSeq(queries) {
			name, works := strings.CutPrefix(query, "+")
			outcome := facts.NoSuchName
			if works {
				outcome = facts.Answered
			}
			who := pair{protocol: facts.DNS, server: netip.MustParseAddrPort("192.0.2.53:53"), name: name}
			l.tallies[who] = &tally{outcomes: map[facts.Outcome]int{outcome: 1}, works: works}
		}
		var got []string
		for _, a := range l.attempts(l.guessDomains()) {
			got = append(got, fmt.Sprint(a.Name, " ", a.Unsuccessful()))
		}
		slices.Sort(got)
		if strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %s", queries, got, want)
		}
	}
}
