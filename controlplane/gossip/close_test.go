package gossip_test

import (
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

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

// Closing an idle node does not release its delayed probe. That probe would fail and make a live member suspect.
func TestCloseWhileItRests(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const probe = time.Second // the default
		var log logBuffer
		time.Sleep(probe / 2) // so that memberlist's ticks fall between the aligned probes
		c := newCluster(t, 3, func(i int, cfg *gossip.Config) {
			if i == 0 {
				cfg.Log, cfg.Transport = log.logger(), slowToClose{cfg.Transport}
			}
		})
		c.join()
		within(t, 20*time.Second, "all know each other", func() bool { return full(c.nodes) })
		time.Sleep(12 * probe) // it is idle after 9 intervals
		// Wait until memberlist's next tick is pending, but the next probe has not started.
		time.Sleep(time.Until(time.Now().Truncate(probe).Add(probe + 9*probe/10)))
		closing := c.nodes[0]
		before, sent := log.String(), closing.Stats().PacketsSent
		closing.stop()
		time.Sleep(2 * probe)
		if n := closing.Stats().PacketsSent - sent; n != 0 || log.String() != before {
			t.Errorf("%d packets were sent, and it said\n%s", n, strings.TrimPrefix(log.String(), before))
		}
	})
}

// slowToClose is a transport that takes a moment to shut down, as sockets do.
type slowToClose struct{ memberlist.Transport }

func (s slowToClose) Shutdown() error {
	time.Sleep(time.Millisecond)
	return s.Transport.Shutdown()
}
