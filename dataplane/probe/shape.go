package probe

import (
	"encoding/binary"
	"fmt"

	"github.com/overlayd/overlayd/dataplane/header"
)

// Shape is how a test packet looks to middleboxes.
type Shape uint8

// The shapes.
const (
	ShapePlain Shape = iota // a non-VXLAN datagram to the VXLAN port
	ShapeVXLAN              // a VXLAN-encapsulated frame
)

func (s Shape) String() string {
	switch s {
	case ShapePlain:
		return "plain"
	case ShapeVXLAN:
		return "VXLAN"
	default:
		return fmt.Sprintf("Shape(%d)", uint8(s))
	}
}

// wrapLen is the length of the headers that ShapeVXLAN adds.
const wrapLen = header.VXLANLen + header.EthernetLen

// wrap is a VXLAN header with VNI 0, which no network has, and an Ethernet header with the EtherType for experiments (IEEE 802,
// section 9.2.3).
var wrap = [wrapLen]byte{0: header.VXLANFlagVNI, 8: 0x02, 'o', 'v', 'l', 'p', '1', 0x02, 'o', 'v', 'l', 'p', '2', 0x88, 0xb5}

// IsFrame reports whether a UDP payload starts like a ShapeVXLAN message. No network uses its VNI.
func IsFrame(datagram []byte) bool {
	return len(datagram) >= wrapLen+8 && [wrapLen]byte(datagram) == wrap && binary.BigEndian.Uint64(datagram[wrapLen:]) == magic
}

// LenOf is the length in bytes of the shortest test of a shape, as a UDP payload.
func LenOf(s Shape) int {
	if s == ShapeVXLAN {
		return wrapLen + Len
	}
	return Len
}

// AppendTest appends the test or answer m to dst in the shape m.Shape, followed by padding. The padding should be
// random, because some links treat zeros differently from real traffic.
func (k Keys) AppendTest(dst []byte, m Message, padding []byte) []byte {
	if m.Shape == ShapeVXLAN {
		dst = append(dst, wrap[:]...)
	}
	start := len(dst)
	dst = append(dst, make([]byte, Len)...)
	dst = append(dst, padding...)
	k.sign(dst[start:], &m)
	return dst
}
