package vtep

import (
	"net"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestFramesWaitForNews sends one datagram each way before host 1 has the mapping of host 0's container, and then adds
// it. The datagram must arrive. The test retries if adding took longer than the hold time.
func TestFramesWaitForNews(t *testing.T) {
	c := newCluster(t)
	reaches(t, c.containers[0], inside4(1), 56)
	reaches(t, c.containers[1], inside4(0), 56)
	for from := range 2 {
		linktest.Await(t, "datagram from a container that is not known, or to it", func() bool {
			c.hosts[1].must(request{Op: "unmap", Name: "blue", Mapping: mapping(0, 0)})
			var sender, receiver *net.UDPConn
			open := func(i int) (conn *net.UDPConn) {
				linktest.In(t, c.containers[i], func() {
					var err error
					conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 4000})
					linktest.Must(t, err)
				})
				return conn
			}
			sender, receiver = open(from), open(1-from)
			defer sender.Close()
			defer receiver.Close()
			_, err := sender.WriteTo([]byte("hello"), &net.UDPAddr{IP: inside4(1 - from).AsSlice(), Port: 4000})
			linktest.Must(t, err)
			c.hosts[1].must(request{Op: "map", Name: "blue", Mapping: mapping(0, 0)})
			linktest.Must(t, receiver.SetReadDeadline(time.Now().Add(time.Second)))
			_, _, err = receiver.ReadFrom(make([]byte, 10))
			return err == nil
		})
	}
	for _, h := range c.hosts {
		h.tell("stop")
		conserved(t, h.network().Name, h.network().Counters)
	}
}
