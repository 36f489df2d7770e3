package watch

import (
	"net"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/vtep/link/linktest"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// watching returns what the watcher makes of the traffic of a namespace that has only lo. traffic runs in that namespace.
func watching(t *testing.T, traffic func(w *Watcher)) *facts.Watch {
	name := linktest.Named(t, "watch")
	linktest.In(t, name, func() { linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "lo"))) })
	path := filepath.Join(netname.Dir, name)
	n := scan.Read(nsfile.File{Path: path, Inode: nsfile.Inode(path)}, "web")
	w, err := Begin(Config{Containers: []*facts.Namespace{n}})
	linktest.Must(t, err)
	linktest.In(t, name, func() { traffic(w) })
	w.Run(t.Context(), 0)
	w.Close()
	result, _ := w.Result(new(facts.Evidence), nil)
	return result
}

func dial(protocol, address string) {
	c, err := net.DialTimeout(protocol, address, time.Second)
	if err == nil {
		_, _ = c.Write(make([]byte, 2000)) // the watcher has to ignore data
		c.Close()
	}
}

//test:stock
func TestWatcher(t *testing.T) {
	got := watching(t, func(*Watcher) {
		for _, host := range []string{"127.0.0.1", "[::1]"} {
			listener, err := net.Listen("tcp", host+":80")
			linktest.Must(t, err)
			defer listener.Close()
			dial("tcp", host+":80")
			dial("tcp", host+":81")
			dial("udp", host+":82")
		}
		dial("tcp", "203.0.113.9:443")
	})
	const want = "tcp 127.0.0.1:80 answered=1; tcp 127.0.0.1:81 refused=1; tcp 203.0.113.9:443 no_route=1; " +
		"tcp [::1]:80 answered=1; tcp [::1]:81 refused=1; udp 127.0.0.1:82 refused=1; udp [::1]:82 refused=1"
	if describe(got.Attempts) != want || got.Sampled || !got.Attempts[0].Detached {
		t.Errorf("got %s, sampled=%v", describe(got.Attempts), got.Sampled)
	}
}

// The kernel must filter a flood, so that it neither hides a rare failure nor looks like one.
func TestBusyContainer(t *testing.T) {
	const flood = 2000
	got := watching(t, func(w *Watcher) {
		for _, address := range []string{"127.0.0.1:7", "[::1]:7"} {
			server := linktest.UDP(t, netip.MustParseAddrPort(address))
			for range flood {
				c, err := net.Dial("udp", address)
				linktest.Must(t, err)
				_, errSend := c.Write([]byte{0})
				_, from, errReceive := server.ReadFrom(make([]byte, 1))
				_, errReply := server.WriteTo([]byte{0}, from)
				linktest.Must(t, errSend, errReceive, errReply, c.Close())
				w.poll()
			}
		}
		dial("tcp", "127.0.0.1:81")
	})
	const want = "tcp 127.0.0.1:81 refused=1; udp 127.0.0.1:7 answered=8; udp [::1]:7 answered=8"
	if describe(got.Attempts) != want || !got.Sampled {
		t.Errorf("got %s, sampled=%v", describe(got.Attempts), got.Sampled)
	}
}
