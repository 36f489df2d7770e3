//go:build linux

package nat

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Thousands of ports take a few rules, which explain can follow and nft can read back.
func TestManyPorts(t *testing.T) {
	linktest.Need(t, "nft")
	w := newWorld(t)
	container := inside(0, 2)
	const count = 2*portsPerMap + 1
	for i := range uint16(count) {
		w.networks[0].Published = append(w.networks[0].Published, Published{UDP: true, Port: 10000 + i, To: container[:], ToPort: 20000 + i})
	}
	if !w.apply(t) || w.apply(t) {
		t.Error("Apply does not know whether it has changed something")
	}
	var trial *Trial
	linktest.In(t, w.host, func() {
		var err error
		trial, err = Read()
		linktest.Must(t, err)
		text := linktest.NFT(t, "list table inet overlayd-nat")
		if rules := strings.Count(text, `comment "published"`); rules != 6 {
			t.Errorf("%d rules, want 3 for each family", rules)
		}
		linktest.NFT(t, "flush ruleset\n"+text)
	})
	w.apply(t)
	for _, i := range []uint16{0, portsPerMap - 1, portsPerMap, count - 1} {
		serve(t, w.containers[0], 20000+i)
		for f, to := range hostOutside {
			if answer(t, w.outside, "udp", to, 10000+i) == "" {
				t.Errorf("port %d of %v is closed", 10000+i, to)
			}
			p := &Packet{In: "eth0", Src: server[f], Dst: to, Protocol: unix.IPPROTO_UDP, DstPort: 10000 + i, ToHost: true}
			if got, want := trial.Arrives(p).To, netip.AddrPortFrom(container[f], 20000+i); got != want {
				t.Errorf("explain says %v, want %v", got, want)
			}
		}
	}
}

// An SCTP INIT reaches the container's port. Raw sockets stand for both ends, because many kernels have no SCTP sockets.
func TestPublishedSCTP(t *testing.T) {
	w := newWorld(t)
	container := inside(0, 2)
	w.networks[0].Published = []Published{{SCTP: true, Port: 8080, To: container[:], ToPort: 80}}
	w.apply(t)
	if !TracksSCTP() {
		linktest.Skip(t, "needs CONFIG_NF_CT_PROTO_SCTP")
	}
	// RFC 9260, sections 3.1 and 3.3.2.
	packet := []byte{0x30, 0x39, 8080 >> 8, 8080 & 255, 12: 1, 15: 20, 19: 1, 22: 16, 25: 1, 27: 1, 31: 1}
	binary.LittleEndian.PutUint32(packet[8:], crc32.Checksum(packet, crc32.MakeTable(crc32.Castagnoli)))
	for f, network := range []string{"ip4:132", "ip6:132"} {
		var in, out *net.IPConn
		var err error
		linktest.In(t, w.containers[0], func() { in, err = net.ListenIP(network, nil) })
		linktest.Must(t, err)
		defer in.Close()
		linktest.In(t, w.outside, func() { out, err = net.ListenIP(network, nil) })
		linktest.Must(t, err)
		defer out.Close()
		got := make([]byte, 128)
		linktest.Await(t, "INIT in the container", func() bool {
			_, err := out.WriteTo(packet, &net.IPAddr{IP: hostOutside[f].AsSlice()})
			linktest.Must(t, err, in.SetReadDeadline(time.Now().Add(100*time.Millisecond)))
			_, _, err = in.ReadFrom(got)
			return err == nil
		})
		if port := binary.BigEndian.Uint16(got[2:]); port != 80 {
			t.Errorf("%s: the INIT is for port %d", network, port)
		}
	}
}
