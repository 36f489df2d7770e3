//go:build e2e

package interop

import (
	"testing"
	"time"
)

// BenchmarkIdle reports the mean CPU use of 15 idle daemons with one container each. Run it with -benchtime 1x.
func BenchmarkIdle(b *testing.B) {
	const (
		warmUp = 150 * time.Second // a new node searches for MTUs and namespaces
		window = time.Minute
	)
	all := costCluster(b, 15)
	all[0].createNetwork(network, "10.42.0.0/24")
	for _, d := range all {
		d.addEndpoint(network, d.container(), "")
	}
	total := func() (sum time.Duration) {
		for _, d := range all {
			sum += d.cpu()
		}
		return sum
	}
	time.Sleep(warmUp)
	before := total()
	time.Sleep(window)
	each := (total() - before) / time.Duration(len(all))
	report(b, 100*each.Seconds()/window.Seconds(), "%core/daemon")
}
