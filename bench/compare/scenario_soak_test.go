//go:build soak

package compare

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
)

// TestOutsideScenes has containers speak to a host outside.
func TestOutsideScenes(t *testing.T) {
	root(t)
	o := Options{Contenders: []string{overlaydContainers}, Rounds: 1, Duration: time.Second, Overlayd: binary, Overlayctl: tool}
	r, err := scenes(t, o, connectBurst("connects-300", 300, 3), egressBulk("tcp-out", load.Forward))
	if err != nil {
		t.Fatal(err)
	}
	checkAll(t, r, o.Rounds)
}
