package header_test

import (
	"fmt"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Write and read the start of a VXLAN datagram. A header is a view of the buffer, so nothing is copied.
func Example() {
	payload := make([]byte, header.VXLANLen+header.EthernetLen)
	header.VXLAN(payload).Encode(42)
	inner := header.Ethernet(payload[header.VXLANLen:])
	inner.SetDst(addr.Broadcast)
	inner.SetSrc(addr.MAC{2, 0, 0, 0, 0, 1})
	inner.SetEtherType(header.EtherTypeARP)
	fmt.Printf("% x\n", payload[:header.VXLANLen])

	// Accessors do not check lengths, so check the length of a received datagram first.
	if h := header.VXLAN(payload); len(h) >= header.VXLANLen+header.EthernetLen && h.ValidVNI() {
		fmt.Println("VNI", h.VNI(), "from", inner.Src(), "to", inner.Dst())
	}
	// Output:
	// 08 00 00 00 00 00 2a 00
	// VNI 42 from 02:00:00:00:00:01 to ff:ff:ff:ff:ff:ff
}
