package standalone

import "testing"

func TestIsTaskOf(t *testing.T) {
	const id = "0123456789abcdefghijklmno"
	for _, tt := range []struct {
		container, text string
		want            bool
	}{
		{"web.1." + id, "web", true},
		{"web.1." + id, "web.1", true},
		{"web." + id + "." + id, "web", true}, // a global service has the node's ID in place of a slot
		{"web.10." + id, "web.1", false},
		{"webapp.1." + id, "web", false},
		{"web.backup", "web", false},
		{"web.example.com", "web", false},
	} {
		if got := isTaskOf(tt.container, tt.text); got != tt.want {
			t.Errorf("isTaskOf(%q, %q) = %v", tt.container, tt.text, got)
		}
	}
}
