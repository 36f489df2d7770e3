//go:build e2e

package vtep

import (
	"slices"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Without CAP_SYS_ADMIN a process cannot open programs by their IDs. None may pile up at the underlay device all the same.
func TestProgramsWithoutSysAdmin(t *testing.T) {
	linktest.Need(t, "setpriv")
	p := newPair(t)
	p.enter(t, 0)
	for _, killed := range []bool{true, false} {
		h := startHost(t, "setpriv", "--bounding-set=-sys_admin")
		h.start(Config{Networks: []Network{blue(0, "IPv4")}})
		h.tell("prune")
		if wantHooks(t, "blue0 overlayd_leave", "eth0 overlayd_arrive"); killed {
			h.kill()
			linktest.Await(t, "end of the TAP", func() bool { return !slices.Contains(linktest.Devices(t), "blue0") })
		} else {
			h.end()
		}
	}
	wantHooks(t)
}
