//go:build soak

package interop

import (
	"slices"
	"strings"
	"testing"
	"time"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestRecoverBesideLiveManagers splits a cluster whose leader runs be8732c. The commands report that on both sides, until
// the operator takes the way back.
func TestRecoverBesideLiveManagers(t *testing.T) {
	root(t)
	third, err := buildThird()
	linktest.Must(t, err)
	all, _ := places(t, lab.IPv4, 4, nil)
	old, lone := all[0], all[2]
	old.release = third
	for _, m := range all {
		m.start()
	}
	join(t, all, 3)
	lone.daemon.terminate(t)
	lone.ctl("cluster", "recover", "--data-dir", lone.dir)
	lone.start()
	lone.led("n1") // until it has elected itself, it passes commands to the other side's leader
	old.ctl("network", "create", "kept")
	lone.ctl("network", "create", "lost")
	reported := func(want bool) {
		for _, m := range all[1:] {
			for _, command := range []string{"status", "cluster status", "doctor"} {
				settledWithin(t, 5*time.Minute, command+" on "+m.host.Name(), func() (bool, string) {
					time.Sleep(time.Second) // the daemons check every 30 s
					out, _, _ := m.try(strings.Fields(command)...)
					out = strings.Join(strings.Fields(out), " ")
					return (strings.Contains(out, "two leaders") && strings.Contains(out, "leave --destroy-cluster")) == want, out
				})
			}
		}
	}
	reported(true)
	t.Log(lone.ctl("status"))
	lone.ctl("leave", "--destroy-cluster")
	old.ctl("node", "rm", "--force", "n3")
	lone.ctl(lone.joining(old)...)
	reported(false)
	for _, m := range all {
		if got := m.fresh(); !slices.Equal(got, []string{"kept"}) {
			t.Errorf("%s has the networks %v", m.host.Name(), got)
		}
	}
}
