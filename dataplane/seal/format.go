package seal

import "encoding/binary"

// Lengths in bytes.
const (
	HeaderLen = 16
	TagLen    = 16
	Overhead  = HeaderLen + TagLen // added to each datagram
)

// MaxLanes is how many workers may seal with one key.
const MaxLanes = 256

// mark starts every encrypted datagram: VXLAN flags of zero, and "ovs" in the reserved field.
const mark = 0x006f7673

// Field offsets.
const (
	offIndex = 4
	offLane  = 8
	nonceLen = 12
	laneBits = 56 // shift of the lane in the 64-bit word that it shares with the sequence number
)

// Is reports whether a UDP payload starts like an encrypted datagram. It does not validate the rest.
func Is(datagram []byte) bool {
	return len(datagram) >= 4 && binary.BigEndian.Uint32(datagram) == mark
}

// Index returns the key index of a datagram that Is accepts. It returns false if the datagram is too short.
func Index(datagram []byte) (uint32, bool) {
	if len(datagram) < Overhead {
		return 0, false
	}
	return binary.BigEndian.Uint32(datagram[offIndex:]), true
}
