package firewall

import (
	"testing"
)

func TestNoTrackRule(t *testing.T) {
	const raw, mangle = -300, -150
	for name, c := range map[string]struct {
		priority int32
		match    truth
		named    bool
	}{
		"a match":          {raw, yes, true},
		"no match":         {raw, no, false},
		"an unknown match": {raw, unknown, false},
		"after conntrack":  {mangle, yes, false},
	} {
		table := &Table{chains: map[string][]rule{"c": {{steps: []step{always(c.match), notrack}}}}}
		chain := &Chain{Table: table, Name: "c", Hook: Prerouting, priority: c.priority}
		if got := chain.Follow(syn("192.0.2.", 80)).NoTrack; (got != nil) != c.named {
			t.Errorf("%s: %v", name, got)
		}
	}
}
