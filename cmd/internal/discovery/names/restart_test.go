package names

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Queries that waited in the socket are all answered, though they exceed their container's share, and so is one that is under way at the end.
func TestQueriesOfARestart(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	file := filepath.Join(t.TempDir(), "resolv.conf")
	name(t, file, "127.0.0.2")
	resolver := linktest.UDP(t, netip.MustParseAddrPort("127.0.0.2:53"))
	udp := linktest.UDP(t, netip.MustParseAddrPort(own+":53"))
	tcp, err := net.Listen("tcp", own+":53")
	linktest.Must(t, err)
	client, err := dns.Dial("udp", own+":53")
	linktest.Must(t, err, client.SetDeadline(time.Now().Add(time.Minute)), resolver.SetDeadline(time.Now().Add(time.Minute)))
	defer client.Close()
	const queries = 100
	for range queries {
		linktest.Must(t, client.WriteMsg(new(dns.Msg).SetQuestion("example.com.", dns.TypeA)))
	}
	s, err := Serve(udp, tcp, book{}, NewForwarder(file, func(netip.Addr) bool { return false }, quiet()))
	linktest.Must(t, err)
	receive := func() (answer func()) {
		b := make([]byte, 512)
		n, from, err := resolver.ReadFrom(b)
		linktest.Must(t, err)
		b[2] |= 0x80 // a response
		return func() { _, _ = resolver.WriteTo(b[:n], from) }
	}
	var waiting []func()
	for range queries - 1 {
		waiting = append(waiting, receive())
	}
	for _, answer := range waiting {
		answer()
	}
	last, drained := receive(), make(chan error)
	go func() { drained <- Drain(s) }()
	linktest.Await(t, "the beginning of the end", func() bool { return closedListener(tcp) })
	last()
	for i := range queries {
		if r, err := client.ReadMsg(); err != nil || r.Rcode != dns.RcodeSuccess {
			t.Fatalf("answer %d: %v, %v", i, r, err)
		}
	}
	linktest.Must(t, <-drained)
}

func closedListener(l net.Listener) bool { return l.(*net.TCPListener).SetDeadline(time.Time{}) != nil }

// A process under `ip netns exec` has the file mounted, so the next daemon must not replace it.
func TestFilesStay(t *testing.T) {
	dir := t.TempDir()
	path, want := filepath.Join(dir, "a", "resolv.conf"), map[string][]netip.Addr{"a": {netip.MustParseAddr("192.0.2.1")}}
	NewFiles(dir, quiet()).Set(want, nil)
	before, err := os.Stat(path)
	linktest.Must(t, err)
	f := NewFiles(dir, quiet(), "a")
	f.Set(want, nil)
	if after, err := os.Stat(path); err != nil || !os.SameFile(before, after) {
		t.Errorf("the file was replaced: %v", err)
	}
	linktest.Must(t, os.Remove(path))
	f.Set(want, nil)
	if _, err := os.Stat(path); err == nil {
		t.Error("Set has looked at the file of an unchanged namespace")
	}
}
