//go:build linux

package link

import (
	"slices"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestFilterBySource checks that the larger of the global and per-device rp_filter values applies.
func TestFilterBySource(t *testing.T) {
	linktest.Enter(t)
	addVeth(t, "eth0", "far0")
	for _, c := range []struct {
		all, one string
		strict   bool
	}{{"0", "0", false}, {"0", "1", true}, {"1", "0", true}, {"0", "2", false}, {"1", "2", false}, {"2", "1", false}} {
		linktest.Setting(t, "net/ipv4/conf/all/rp_filter", c.all)
		linktest.Setting(t, "net/ipv4/conf/eth0/rp_filter", c.one)
		if got := FilterBySource(); slices.Contains(got, "eth0") != c.strict || slices.Contains(got, "lo") {
			t.Errorf("all %s, eth0 %s: %v", c.all, c.one, got)
		}
	}
}
