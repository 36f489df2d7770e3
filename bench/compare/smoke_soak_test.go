//go:build soak

package compare

import (
	"testing"
	"time"
)

// TestWorkloads measures with all workloads that have no scenario, briefly; between hosts and between containers. In one round nothing
// may move, as it may be over before a busy machine comes back: so there are two.
func TestWorkloads(t *testing.T) {
	root(t)
	o := Options{Contenders: []string{overlaydName, overlaydContainers}, Rounds: 2, Duration: 100 * time.Millisecond, Overlayd: binary, Overlayctl: tool}
	for _, w := range workloads() {
		if w.scenario == nil {
			o.Workloads = append(o.Workloads, w.Name)
		}
	}
	r, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	checkAll(t, r, o.Rounds)
}
