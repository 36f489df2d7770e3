package steer

import (
	"time"

	"golang.org/x/sys/unix"
)

// A key of Port.sources is a source address, the source port in network byte order, and two zero bytes. It has the size of a socketKey.
const (
	addressLen = 16
	keyLen     = addressLen + 4
)

// Offsets in a value of Port.sources. All fields have 8 bytes. Times are jiffies, which a program reads without a call.
const (
	sourceOwn   = 0  // when the source sent an encrypted datagram or a first fragment for overlayd
	sourceBulk  = 8  // when it sent a large plain TCP segment
	sourceTicks = 16 // in how many clock ticks it has done so since it last had a receiver with UDP_GRO
	sourceLen   = 24
)

// Offsets in the value of Port.settings.
const (
	settingShared = 0 // 1 while other devices use the port
	settingZeros  = 8 // a new value of Port.sources
	settingCache  = settingZeros + sourceLen
	settingsLen   = settingCache + cacheLen
)

// GRO runs the sk_lookup program for each frame of a bulk flow. A direct-mapped cache of the sources that have the kernel's socket
// saves it the lookup in Port.sources. A miss only costs time. The cache is part of the value of Port.settings.
const (
	cacheBits = 10
	slotBits  = 4
	cacheLen  = 1 << (cacheBits + slotBits)

	slotTag   = 0 // a hash of the source address and port
	slotUntil = 8 // when the source's bulk time ceases to be recent; 0 = it does not have the kernel's socket
)

const (
	// recent is how long a time in Port.sources counts. It is short, because the kernel's socket drops the datagrams that tc
	// does not see, as when IPsec begins to cover the source.
	recent = time.Second
	// warm is how long a source stays without UDP_GRO after bulk TCP, so that its next burst is coalesced from the
	// start.
	warm = time.Minute

	// GRO looks up the socket when it coalesces a packet, and again when it completes it. Datagrams that are coalesced
	// for a UDP_GRO socket but completed for the kernel's become one TCP segment with headers in its payload, marked as
	// verified. So a source uses a socket without UDP_GRO until it has sent in this many ticks. A NAPI poll flushes
	// packets older than a tick. A switch in the other direction loses at most the packet that GRO holds.
	drainTicks = 5
)

// jiffies converts a duration. The resolution of the coarse clock is one jiffy.
func jiffies(d time.Duration) int32 {
	tick := unix.NsecToTimespec(int64(time.Millisecond))
	_ = unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &tick) // every kernel with BPF has this clock
	return int32(int64(d) / tick.Nano())
}
