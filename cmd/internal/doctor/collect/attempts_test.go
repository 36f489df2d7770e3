package collect

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// One client sends one-way datagrams to one published port, and gets replies from another.
func TestDuplicatesOfTwoPorts(t *testing.T) {
	published := []facts.Published{
		{Protocol: facts.UDP, At: netip.MustParseAddrPort("0.0.0.0:9125"), To: 8125},
		{Protocol: facts.UDP, At: netip.MustParseAddrPort("0.0.0.0:1123"), To: 123},
	}
	seen := func(container, server string, outcome facts.Outcome) *facts.Attempts {
		return &facts.Attempts{
			Container: container, Inbound: true, Protocol: facts.UDP, Client: netip.MustParseAddr("198.51.100.7"),
			Server: netip.MustParseAddrPort(server), Outcomes: map[facts.Outcome]int{outcome: 3},
		}
	}
	for _, repliesLeave := range []bool{true, false} {
		oneWay, answered := seen("", "192.0.2.1:9125", facts.NoAnswer), seen("", "192.0.2.1:1123", facts.Answered)
		if !repliesLeave {
			answered = seen("", "192.0.2.1:1123", facts.NoAnswer)
		}
		inside := []*facts.Attempts{seen("web", "10.42.0.2:8125", facts.NoAnswer), seen("web", "10.42.0.2:123", facts.Answered)}

		got := withoutDuplicates(append(inside, oneWay, answered), published)
		if !slices.Equal(got, []*facts.Attempts{oneWay, answered}) {
			t.Errorf("replies leave the host: %v; it lists %d attempts, want those of the host", repliesLeave, len(got))
		}
		if oneWay.Lost || answered.Lost == repliesLeave {
			t.Errorf("replies leave the host: %v; lost at 9125: %v, at 1123: %v", repliesLeave, oneWay.Lost, answered.Lost)
		}
	}
}
