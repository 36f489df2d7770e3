package rules

import (
	"testing"
)

func TestFragments(t *testing.T) {
	failed := func(s snap, count uint64) { rose(s, s.Inner[0], counter("IpReasmFails"), count, 100) }
	check(t,
		row{"lost", func(s snap) { failed(s, 50); rose(s, s.Inner[0], counter("IpReasmTimeout"), 50, 0) }, "loss reassembly", "did not arrive"},
		row{"memory", func(s snap) { failed(s, 50) }, "loss reassembly", "ipfrag_high_thresh"},
		row{"memory of IPv6", func(s snap) { rose(s, s.Inner[0], counter("Ip6ReasmFails"), 50, 100) }, "loss reassembly", "ip6frag_high_thresh"},
		row{"a few", func(s snap) { failed(s, 3) }, "", ""},
	)
}
