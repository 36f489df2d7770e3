//go:build linux

package nat

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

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
