package explain

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

func TestDroppedOnHost(t *testing.T) {
	rule := &firewall.Rule{Base: &firewall.Chain{Table: &firewall.Table{Name: "t"}}, Chain: "c", Number: 3}
	for r := forward.NotDropped + 1; r < forward.NumReasons; r++ {
		if s := droppedOnHost(r, nil); strings.Contains(s.Reason, "usually") || strings.Contains(s.Reason, "harmless") {
			t.Errorf("%v guesses: %s", r, s.Reason)
		}
		if s := droppedOnHost(r, rule); strings.Contains(s.Reason, "rule 3 of chain c") != (r == forward.ConntrackInvalid) {
			t.Errorf("%v with a notrack rule: %s", r, s.Reason)
		}
	}
}
