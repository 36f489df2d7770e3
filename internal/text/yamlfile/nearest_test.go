//test:norace

package yamlfile

import "testing"

func TestNearest(t *testing.T) {
	known := []string{"name", "vni", "device", "address", "peers", "learning", "allow_nested", "mtu", "mss", "encrypted", "endpoints"}
	for word, want := range map[string]string{
		"vnii": "vni", "peer": "peers", "adress": "address", "Learning": "learning", "allow-nested": "allow_nested",
		"mut": "mtu", "endpoint": "endpoints", "devcie": "device",
		"colour": "", "x": "", "": "", "subnet": "",
	} {
		if got, ok := nearest(word, known); got != want || ok != (want != "") {
			t.Errorf("nearest(%q) = %q, %v, want %q", word, got, ok, want)
		}
	}
	for _, c := range []struct {
		a, b string
		want int
	}{{"", "", 0}, {"", "abc", 3}, {"abc", "", 3}, {"ab", "ba", 1}, {"kitten", "sitting", 3}, {"abcd", "acbd", 1}} {
		if got := edits(c.a, c.b); got != c.want {
			t.Errorf("edits(%q, %q) = %d, want %d", c.a, c.b, got, c.want)
		}
	}
}
