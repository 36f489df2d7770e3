package frame_test

import (
	"encoding/hex"
	"fmt"
	"log"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Find the layers of an Ethernet frame, and read them with package header.
func Example() {
	b, _ := hex.DecodeString("020000000002" + "020000000001" + "0800" + // Ethernet
		"450000210000400040112676" + "0a2a0001" + "0a2a0002" + // IPv4
		"9c400035000d0000" + "68656c6c6f") // UDP

	var p frame.Parsed
	if fault := p.Parse(b); fault != frame.Sound || p.L3 != frame.IPv4 || p.Proto != header.ProtoUDP || p.Fragment {
		log.Fatal("not a whole UDP datagram over IPv4")
	}
	ip, udp := header.IPv4(b[p.L3Off:]), header.UDP(b[p.L4Off:])
	fmt.Printf("%v:%d -> %v:%d %q\n", ip.Src(), udp.SrcPort(), ip.Dst(), udp.DstPort(), b[p.PayloadOff:p.End])

	fmt.Println("truncated frame accepted:", p.Parse(b[:30]) == frame.Sound)
	// Output:
	// 10.42.0.1:40000 -> 10.42.0.2:53 "hello"
	// truncated frame accepted: false
}
