package watch

import (
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/dataplane/header"
)

func TestTimeExceeded(t *testing.T) {
	const inTransit, inReassembly = 0, 1
	for protocol, kind := range map[uint8]uint8{header.ProtoICMP: header.ICMPTimeExceeded, header.ProtoICMPv6: header.ICMPv6TimeExceeded} {
		if got := icmpOutcome(protocol, kind, inTransit); got != facts.Unroutable {
			t.Errorf("protocol %d: an expired hop limit counts as %q", protocol, got)
		}
		if got := icmpOutcome(protocol, kind, inReassembly); got != "" {
			t.Errorf("protocol %d: a reassembly timeout counts as %q", protocol, got)
		}
	}
}
