package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// An engine that could not tell overlayd of the end of a container has put its interface back into the host's namespace: the
// endpoint goes. It stays while the container starts, when the interface is there as well.
func TestInterfaceThatWasPutBack(t *testing.T) {
	linktest.Enter(t)
	const name, mac = "ov0123456789ab", "02:00:00:00:00:05"
	f := &Follower{boot: "this"}
	locate := func(mac string, leased time.Duration) whereabouts {
		return f.locate(&attachment{Handover: true, Boot: f.boot, Interface: name, MAC: mac, Leased: time.Now().Add(-leased)})
	}
	if at := locate(mac, 2*leaseTime); at != here {
		t.Errorf("in a container it counts as %v", at)
	}
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	attrs.HardwareAddr, _ = net.ParseMAC(mac)
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "peer"}))
	if at := locate(mac, 2*leaseTime); at != gone {
		t.Errorf("put back it counts as %v", at)
	}
	if at := locate(mac, time.Second); at != here {
		t.Errorf("while its container starts it counts as %v", at)
	}
	if at := locate("02:00:00:00:00:06", 2*leaseTime); at != here {
		t.Errorf("with an interface of somebody else there it counts as %v", at)
	}
}

// The host is the same after it has started again, and so is its namespace. The number of any other process may be that of another one.
func TestHostThatStartedAgain(t *testing.T) {
	linktest.Enter(t)
	host, err := identityOf(fmt.Sprintf("/proc/%d/ns/net", os.Getpid())) // not every root may look at process 1
	linktest.Must(t, err)
	f := &Follower{boot: "this", home: host.Cookie}
	if !f.lasts(ofFirst+"ns/net", host) || (&Follower{home: host.Cookie + 1}).lasts(ofFirst+"ns/net", host) {
		t.Error("the path of process 1 has to last if it leads to the host, and only then")
	}
	if at := f.locate(&attachment{NetNS: fmt.Sprintf("/proc/%d/ns/net", os.Getpid()), Boot: "earlier"}); at != absent {
		t.Errorf("the namespace of another process counts as %v", at)
	}
}

// The next daemon has to tell a container that ended from one that has not started since the boot. Only the latter keeps its address.
func TestEndOfAContainerSurvivesRestarts(t *testing.T) {
	linktest.Root(t)
	w := newWorld(t)
	netns := filepath.Join(t.TempDir(), "netns")
	w.hold("e0", "n1")
	w.attached["e0"].NetNS, w.attached["e0"].Boot = netns, "earlier"
	linktest.Must(t, os.Symlink("/proc/self/ns/net", netns), w.save())
	w.tell(true, node(w.self, "192.0.2.1"), segment("n1", "blue", 42), end("e0", "n1", w.self, 10))
	linktest.Must(t, os.Remove(netns))
	expect := func(after, boot string, want whereabouts) {
		t.Helper()
		next := newFollower(t, w.cp, newFake(), w.file)
		next.boot = boot
		if got := next.locate(next.attached["e0"]); got != want {
			t.Errorf("after %s the namespace counts as %v, want %v", after, got, want)
		}
	}
	expect("a restart of the daemon", w.boot, gone)
	expect("a power cut", "later", absent)
	leaderless.Store(w.Follower, true)
	w.tidy(t.Context())
	expect("a noticed end and a power cut", "later", gone)
}
