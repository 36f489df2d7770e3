package cluster

import (
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// restarted returns the follower of the next daemon, with an empty replica and the given index.
func (w *world) restarted(index uint64) *world {
	w.t.Helper()
	linktest.Must(w.t, w.save())
	v := newFake()
	return &world{Follower: newFollower(w.t, w.cp, v, w.file), t: w.t, v: v, self: w.self, index: index}
}

// After a crash the replica can lack the newest endpoint. Its container is attached without a manager.
func TestReplicaOlderThanAttachment(t *testing.T) {
	linktest.Root(t)
	w := newWorld(t)
	w.hold("e0", "n1")
	e := end("e0", "n1", w.self, 10)
	e.Endpoint.Index, e.Endpoint.Name, e.Endpoint.Router = 50, "web", true
	e.Endpoint.AllowAddresses, e.Endpoint.AllowMacs = []string{"10.42.0.99/32"}, [][]byte{{2, 0, 0, 0, 0, 99}}
	w.tell(true, node(w.self, "192.0.2.1"), segment("n1", "blue", 42), e)
	want := w.v.networks["blue"].attached["e0"]

	next := w.restarted(47)
	next.tell(true, node(w.self, "192.0.2.1"), segment("n1", "blue", 42))
	next.calls("open ", "add blue 42", "attach blue /proc/self/ns/net [10.42.0.10/24]", "unclaimed blue")
	if got := next.v.networks["blue"].attached["e0"]; !reflect.DeepEqual(got, want) {
		t.Errorf("attached as\n%+v, before the crash as\n%+v", got, want)
	}
	next.tell(false, e)
	next.calls()
	next.tell(false, goneEnd("e0"))
	next.calls("detach blue e0", "remove blue")

	// Without the gateway interface, attaching would remove the container's default route.
	next = w.restarted(47)
	outside := segment("n1", "blue", 42)
	outside.Network.WayOut = true
	next.tell(true, node(w.self, "192.0.2.1"), outside)
	next.calls("open ", "add blue 42", "unclaimed blue")

	// A replica that is new enough and lacks the endpoint decides: another container may have its addresses.
	next = w.restarted(60)
	next.tell(true, node(w.self, "192.0.2.1"), segment("n1", "blue", 42))
	next.calls("open ", "add blue 42", "unclaimed blue")
}

// dnsAsked is a VTEP that records for which networks a DNS server is started.
type dnsAsked struct {
	*fake
	networks []string
}

func (d *dnsAsked) ListenDNS(network string) (net.PacketConn, net.Listener, error) {
	d.networks = append(d.networks, network)
	return nil, nil, vtep.ErrNoDNS
}

// A container that cannot be attached after a restart, as when its published port is taken, leaves DNS to the others.
func TestDNSBesideFailedAttachment(t *testing.T) {
	linktest.Root(t)
	w := newWorld(t)
	w.ServeNames(filepath.Join(t.TempDir(), "resolv.conf"), t.TempDir(), slog.New(slog.DiscardHandler))
	w.tell(true, node(w.self, "192.0.2.1"))
	v := &dnsAsked{fake: w.v}
	w.vtep, w.v.fail["attach"] = v, errors.New("port 80 is in use")
	w.hold("e0", "n1")
	w.tell(false, segment("n1", "blue", 42), end("e0", "n1", w.self, 10))
	if len(w.Problems()) == 0 || len(v.networks) == 0 {
		t.Errorf("problems %q, DNS servers for %q", w.Problems(), v.networks)
	}
}
