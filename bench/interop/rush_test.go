//go:build e2e

package interop

import (
	"fmt"
	"net"
	"testing"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestManyConnections opens 10,000 simultaneous connections from 20 containers, with the same source ports, to one
// external server. None may lose its SYN, which would cost a second.
func TestManyConnections(t *testing.T) {
	all, _ := members(t, lab.IPv4, 2, nil)
	m, outsider := all[0], all[1]
	join(t, all[:1], 1)
	m.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	linktest.Lock(t)
	var from []load.Namespace
	for i := range 20 {
		name := linktest.Named(t, fmt.Sprintf("c%d", i))
		m.ctl("endpoint", "add", network, "--netns", name)
		ns, err := link.OpenNamespace(name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ns.Close() })
		from = append(from, ns)
	}
	var before, after hostnet.Tracking
	on(t, m.host, func() error { before = hostnet.ReadTracking(); return nil })
	r, err := load.Rush(within(t), load.RushConfig{From: from, To: outsider.host, Address: outsider.host.Underlay()[0].Addr(), Count: 10_000})
	if err != nil || r.Opened != 10_000 || r.Failed+r.Resent != 0 {
		t.Errorf("%+v, %v", r, err)
	}
	on(t, m.host, func() error { after = hostnet.ReadTracking(); return nil })
	if after.Collided != before.Collided || after.Entries < 1000 {
		t.Errorf("the table of connections was %+v, and is %+v", before, after)
	}

	// Collisions are rare anyway, so also check the mechanism: SNAT randomises the port even without a conflict.
	const port = 9999
	var l net.Listener
	on(t, outsider.host, func() (err error) { l, err = net.Listen("tcp4", ":0"); return err })
	defer l.Close()
	on(t, from[0], func() error {
		to := &net.TCPAddr{IP: outsider.host.Underlay()[0].Addr().AsSlice(), Port: l.Addr().(*net.TCPAddr).Port}
		c, err := net.DialTCP("tcp4", &net.TCPAddr{Port: port}, to)
		if err == nil {
			err = c.Close()
		}
		return err
	})
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if c.RemoteAddr().(*net.TCPAddr).Port == port {
		t.Error("the host has left the port as it was")
	}
}
