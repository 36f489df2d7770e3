package protect

import "testing"

func TestClampOf(t *testing.T) {
	for _, c := range []struct {
		chains []string
		want   int
	}{{nil, 0}, {[]string{"clamp_1400"}, 1400}, {[]string{"mtu_1400"}, outdatedClamp}, {[]string{"clamp_"}, outdatedClamp}} {
		if got := clampOf(c.chains); got != c.want {
			t.Errorf("the chains %q clamp to %d, want %d", c.chains, got, c.want)
		}
	}
}
