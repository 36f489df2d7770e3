//go:build e2e

package interop

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Docker sets the policy of FORWARD to DROP although overlayd has enabled forwarding first, as it does at boot.
func TestDockerClosesForward(t *testing.T) {
	root(t)
	linktest.Need(t, "iptables")
	e, err := engine.New(engine.Bridge)
	if err != nil {
		linktest.Skip(t, "%v", err)
	}
	hosts, _ := members(t, testbed.IPv4, 1, nil)
	t.Cleanup(func() { linktest.Must(t, e.Close()) })
	join(t, hosts, 1)
	h := &dockerHost{hosts[0], e}
	h.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	attach(t, hosts)
	state := func() (text string) {
		on(t, h.host, func() error {
			out, err := exec.Command("sh", "-ec", "cat /proc/sys/net/ipv4/ip_forward; iptables -S FORWARD").Output()
			text = string(out)
			return err
		})
		return text
	}
	if text := state(); strings.HasPrefix(text, "0") || strings.Contains(text, "DROP") {
		t.Fatalf("before Docker starts, forwarding is off or closed:\n%s", text)
	}
	h.startEngine()
	if text := state(); !strings.Contains(text, "-P FORWARD DROP") {
		t.Errorf("Docker has left FORWARD open:\n%s", text)
	}
}
