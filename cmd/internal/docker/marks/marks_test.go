package marks

import (
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// The names and labels are those that 0.5.0 has written.
func TestOriginalName(t *testing.T) {
	labelled := map[string]string{"overlayd.v1.twin-of": "a-long-name"}
	for name, c := range map[string]struct {
		network dockerapi.Network
		want    string
	}{
		"a shortened name":    {dockerapi.Network{Name: "a-1f2e3d-overlayd", Driver: dockerapi.StackDriver, Labels: labelled}, "a-long-name"},
		"created by a stack":  {dockerapi.Network{Name: "edge-overlayd", Driver: dockerapi.StackDriver}, "edge"},
		"moved in place":      {dockerapi.Network{Name: "edge", Driver: dockerapi.StackDriver}, ""},
		"Docker's own driver": {dockerapi.Network{Name: "edge-overlayd", Driver: "overlay"}, ""},
	} {
		if got := OriginalName(&c.network); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
