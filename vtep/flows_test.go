//go:build e2e

package vtep

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// UDP flows that begin while the rules are missing work once the rules are there, although they keep their ports.
func TestUDPFlowsRecover(t *testing.T) {
	linktest.Need(t, "nft")
	c := newOpenCluster(t)
	c.within(t, 0)(func() { linktest.Serve(t, 80) })
	c.on(t, 1)(func() { linktest.Serve(t, 80) })
	var flows []net.Conn
	begin := func(in func(func()), to netip.Addr, port uint16) {
		in(func() {
			s, err := net.Dial("udp", netip.AddrPortFrom(to, port).String())
			linktest.Must(t, err)
			t.Cleanup(func() { s.Close() })
			_, err = s.Write([]byte("?"))
			linktest.Must(t, err)
			flows = append(flows, s)
		})
	}
	recovered := func(when string) {
		t.Helper()
		for _, s := range flows {
			linktest.Await(t, "answer from "+s.RemoteAddr().String()+" "+when, func() bool {
				_, _ = s.Write([]byte("?")) // which may report an earlier ICMP error
				linktest.Must(t, s.SetReadDeadline(time.Now().Add(100*time.Millisecond)))
				_, err := s.Read(make([]byte, 64))
				return err == nil
			})
		}
		flows = nil
	}
	for _, ends := range underlays {
		speaks(t, c.within(t, 0), "udp", ends[1], 80, ends[0]) // so that no packet below waits for a neighbour
		begin(c.on(t, 1), ends[0], 5000)
	}
	ports := []Published{{UDP: true, Port: 5000, ToPort: 80}}
	c.hosts[0].must(request{Op: "publish", Name: "blue", ID: endpoint(0, "").ID, Published: ports})
	recovered("after publishing")

	// The daemon is stopped, so that the gap lasts as long as the test needs.
	linktest.Must(t, c.hosts[0].signal(unix.SIGSTOP))
	c.on(t, 0)(func() {
		linktest.NFT(t, "flush ruleset; table inet fw { chain input { type filter hook input priority 0; ct state established accept; }; }")
	})
	for _, ends := range underlays {
		begin(c.on(t, 1), ends[0], 5000)
		begin(c.within(t, 0), ends[1], 80)
	}
	linktest.Must(t, c.hosts[0].signal(unix.SIGCONT))
	recovered("after a firewall reload")
}
