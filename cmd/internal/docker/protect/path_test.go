package protect

import (
	"net/netip"
	"testing"
)

func TestMeasurement(t *testing.T) {
	a, b := netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.3")
	known := measurement{Size: 1450, To: a}
	for _, c := range []struct {
		name string
		measurement
		configured, want int
	}{
		{"never measured", measurement{}, 0, safeMTU},
		{"only configured", measurement{}, 1400, 1400},
		{"configured below", known, 1400, 1400},
		{"configured above", known, 1500, 1450},
		{"first answer", measurement{}.update(a, 1500, nil, false), 0, 1500},
		{"a narrower node", known.update(b, 1400, nil, false), 0, 1400},
		{"no answer", known.update(netip.Addr{}, 0, []netip.Addr{a, b}, true), 0, 1450},
		{"an absurd answer", known.update(b, 200, nil, true), 0, 1450},
		{"other evidence is narrower", known.lower(b, 1400), 0, 1400},
		{"other evidence is wider", known.lower(b, 1500), 0, 1450},
		{"no other evidence", known.lower(b, 0), 0, 1450},
		{"wider at a search", known.update(b, 1500, nil, true), 0, 1500},
		{"wider while the narrow node reboots", known.update(b, 1500, []netip.Addr{a}, true), 0, 1450},
	} {
		if got, _ := c.choose(c.configured); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}
