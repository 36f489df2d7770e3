package inject

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/bpftest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A packet goes to the device that its source MAC address names. A test run does not tell where a packet is redirected
// to, so the program gets real ones, at the ingress of eth0 on the second host.
func TestProgramChecks(t *testing.T) {
	h := newHosts(t)
	socket := bpftest.Socket(t, device(t, "eth0").Attrs().Index, header.EtherTypeIPv4)
	h.enter(t, there)
	own := device(t, "eth0").Attrs().Index
	prog, err := load()
	must(t, err)
	defer prog.Close()
	must(t, bpf.Hook{Device: own}.Attach(prog, bpf.Options{Classic: true}))
	loopback := device(t, "lo")
	must(t, netlink.LinkSetUp(loopback))
	for _, c := range []struct {
		name   string
		device int
		to     netip.Addr
		socket int
		from   int // the offset from which the packet is unchanged
	}{
		{"for its own device", own, here4, socket, 0},
		{"for another device", loopback.Attrs().Index, there4, bpftest.Socket(t, loopback.Attrs().Index, header.EtherTypeIPv4), header.EthernetLen},
	} {
		sent := frametest.UDP4(frametest.Opts{Src: documentation4, Dst: c.to}).Bytes()
		binary.BigEndian.PutUint32(sent[indexAt:], uint32(c.device))
		_, err = unix.Write(socket, sent)
		must(t, err)
		got := make([]byte, len(sent))
		linktest.Await(t, "packet "+c.name, func() bool { _, err := unix.Read(c.socket, got); return err == nil })
		if string(got[c.from:]) != string(sent[c.from:]) {
			t.Fatalf("%s: got %x, want %x", c.name, got, sent)
		}
	}
}
