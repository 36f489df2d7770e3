package vtep

import (
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// queued returns the packets that have passed the veth queues of container i: the transit veth outbound, and the port
// inbound.
func (c *cluster) queued(t *testing.T, i int) (n [2]uint64) {
	t.Helper()
	c.inSandbox(t, i, func() {
		for way, name := range []string{"host0", link.HostEnd(endpoint(i, "").ID)} {
			n[way] = linktest.Device(t, name).Attrs().Statistics.TxPackets
		}
	})
	return n
}

// straight waits until pings between the containers pass none of these queues.
func (c *cluster) straight(t *testing.T) {
	t.Helper()
	const pings = 20
	var grown [2][2]uint64
	defer func() {
		if t.Failed() {
			t.Logf("of %d pings and their answers, the queues of both hosts, out and in, had %v", pings, grown)
		}
	}()
	linktest.Await(t, "pings that pass no bridge", func() bool {
		before := [2][2]uint64{c.queued(t, 0), c.queued(t, 1)}
		for range pings {
			reaches(t, c.containers[0], inside4(1), 56)
		}
		most := uint64(0) // there are questions for addresses, too
		for i := range grown {
			now := c.queued(t, i)
			for way := range now {
				grown[i][way] = now[way] - before[i][way]
				most = max(most, grown[i][way])
			}
		}
		return most < pings/2
	})
}

// Fast-path traffic between containers bypasses the bridges, even after an interface is replaced.
func TestPairsPassByTheBridge(t *testing.T) {
	c := newCluster(t)
	c.straight(t)
	for i, h := range c.hosts {
		healed := h.network().Healed
		c.inSandbox(t, i, func() {
			linktest.Must(t, netlink.LinkDel(linktest.Device(t, link.HostEnd(endpoint(i, "").ID))))
		})
		linktest.Await(t, "another interface", func() bool {
			h.must(request{Op: "reconcile"})
			return h.network().Healed > healed
		})
		c.straight(t)
	}
	for _, h := range c.hosts {
		h.tell("stop")
		conserved(t, "blue", h.network().Counters)
	}
}
