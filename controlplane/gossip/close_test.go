package gossip_test

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/gossip"
)

// After Close the owner may tear down whatever its callbacks use, although memberlist does not wait for the goroutines
// that call them.
func TestCloseWaitsForCallbacks(t *testing.T) {
	for name, c := range map[string]struct {
		hook    func(cfg *gossip.Config, called func())
		provoke func(c *cluster) (other *node, err error)
	}{
		"Conflict": {
			func(cfg *gossip.Config, called func()) {
				cfg.Conflict = func(string, netip.Addr, netip.Addr) { called() }
			},
			func(c *cluster) (*node, error) { return c.add(1, addrOf(2), nil), nil },
		},
		"Behind": {
			func(cfg *gossip.Config, called func()) { cfg.Behind = func(string, gossip.Digest) { called() } },
			func(c *cluster) (*node, error) {
				c.nodes[1].know(gossip.Digest{Index: 1})
				return c.nodes[1], nil
			},
		},
		"Deliver": {
			func(cfg *gossip.Config, called func()) {
				cfg.Deliver = func([]byte) bool { called(); return false }
			},
			func(c *cluster) (*node, error) { return c.nodes[1], c.nodes[1].Broadcast(message(0, 20)) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			entered, finished := make(chan struct{}), false // only Close orders the accesses to finished
			called := sync.OnceFunc(func() {
				close(entered)
				time.Sleep(100 * time.Millisecond)
				finished = true
			})
			cl := newCluster(t, 2, func(i int, cfg *gossip.Config) {
				if i == 0 {
					c.hook(cfg, called)
				}
			})
			cl.join()
			within(t, time.Minute, "both know each other", func() bool { return full(cl.nodes) })
			other, err := c.provoke(cl)
			if err != nil {
				t.Fatal(err)
			}
			var joining sync.WaitGroup
			defer joining.Wait()
			joining.Go(func() { _, _ = other.Join([]netip.AddrPort{addrOf(0)}) }) // Close may interrupt it
			select {
			case <-entered:
			case <-time.After(time.Minute):
				t.Fatal("the callback was not called")
			}
			cl.nodes[0].stop()
			if !finished {
				t.Error("Close returned while the callback was running")
			}
		})
	}
}
