//test:norace

package egress

import (
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestForwardingChangeIsNoticed(t *testing.T) {
	linktest.Enter(t)
	var state table
	defer state.close()
	for _, name := range []string{"net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"} {
		linktest.Setting(t, name, "0")
		state.sysctls.remember()
		if state.sysctls.changed() {
			t.Errorf("a change is reported before %s is set", name)
		}
		linktest.Setting(t, name, "1")
		if !state.sysctls.changed() {
			t.Errorf("the change of %s is not reported", name)
		}
	}
}
