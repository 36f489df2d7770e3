//go:build e2e

package interop

import (
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The probes of a node without the fast path say that it takes batches. An older release must still answer them.
func TestOlderNodeAnswersProbesWithBatches(t *testing.T) {
	root(t)
	older, err := buildFifth()
	linktest.Must(t, err)
	hosts, _ := places(t, lab.IPv4, 2, nil)
	hosts[0].release = older
	for _, m := range hosts {
		m.more = "disable: [fast-path]\n"
		m.start()
	}
	join(t, hosts, 1)
	hosts[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	meet(t, attach(t, hosts))
	hosts[1].prints(`"learned":\s*"probe"`, "mtu", "-o", "json")
}
