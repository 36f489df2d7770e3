//go:build soak

package interop

import (
	"bytes"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/lab"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestSwarmMove plays the lab swarm-move.
//
//test:docker
func TestSwarmMove(t *testing.T) {
	root(t)
	linktest.Need(t, "dockerd", "docker", "busybox", "nginx", "iptables")
	ctl, err := buildCtl()
	_, plugin := programtest.Path("overlayd-swarm")
	linktest.Must(t, err, plugin)
	var out bytes.Buffer
	if err := lab.Demo(t.Context(), told(t, "swarm-move"), testbed.Options{Overlayd: program(t), Overlayctl: ctl}, &out); err != nil {
		t.Errorf("%v\n%s", err, out.String())
	}
}

// TestReplacedWorkerStaysListed is TestUnwantedTasks with `docker node rm` only at the end.
//
//test:docker
func TestReplacedWorkerStaysListed(t *testing.T) { unwantedTasks(t, false) }
