//test:norace

package route

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestParseAllowed(t *testing.T) {
	for list, want := range map[string]string{
		"198.51.100.0/24,wg0,eth0.10,2001:db8::/32": "[wg0 eth0.10 198.51.100.0/24 2001:db8::/32]",
		"any":                   "[any]",
		"auto":                  "[]",
		"any,wg0":               "give it alone",
		"wg0,wg0":               "listed twice",
		"198.51.100.1":          "is an address",
		"198.51.100.1/24":       "write 198.51.100.0/24",
		"198.51.100.0/33":       "neither a prefix nor",
		"::ffff:192.0.2.0/120":  "in IPv6 form",
		"wg*":                   "neither a prefix nor",
		"wg0,":                  "neither a prefix nor",
		"sixteen-letters0":      "neither a prefix nor",
		strings.Repeat(",", 32): "too many",
	} {
		a, err := ParseAllowed(strings.Split(list, ","))
		got := fmt.Sprint(a.Words())
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", list, got, want)
		}
	}
}

func FuzzParseAllowed(f *testing.F) {
	f.Add("wg0,198.51.100.0/24,2001:db8::/32")
	f.Add("any")
	f.Fuzz(func(t *testing.T, list string) {
		a, err := ParseAllowed(strings.Split(list, ","))
		if again, failed := ParseAllowed(a.Words()); failed != nil || !reflect.DeepEqual(again, a) || err != nil && !a.IsZero() {
			t.Errorf("%+v, %v is read back as %+v, %v", a, err, again, failed)
		}
	})
}
