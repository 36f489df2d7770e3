package gossip

import (
	"errors"
	"sync/atomic"
)

// Stats holds totals since New, unless noted otherwise. Byte counts cover UDP and TCP payloads.
type Stats struct {
	PacketsSent, PacketsReceived         uint64
	BytesSent, BytesReceived             uint64 // UDP only
	StreamsDialled, StreamsAccepted      uint64
	StreamBytesSent, StreamBytesReceived uint64

	Delivered  uint64 // messages given to Deliver
	Duplicates uint64 // messages filtered as recent duplicates
	Spread     uint64 // messages forwarded
	Unknown    uint64 // messages of a type that this version does not know

	Queued       int    // current queue length
	QueueDropped uint64 // messages dropped before they reached their transmit count

	RejectedCluster   uint64 // packets and streams from another cluster
	RejectedKey       uint64 // packets and streams that no key decrypts
	RejectedMalformed uint64 // packets and streams that violate the protocol
	RejectedBusy      uint64 // streams over the concurrency limit
	Oversize          uint64 // packets that could not be split to fit the path MTU

	Members int // current number of alive or suspect nodes, including this one
	Suspect int // current number of suspect nodes
	// Heals counts recoveries from missing managers. It cannot distinguish a restarted manager from a healed partition.
	Heals uint64
	// Missing is how many of the addresses that Rejoin returned last were not members.
	Missing int
	// Health is memberlist's score of how well this node keeps up: 0 is best.
	Health int
}

type counters struct {
	packetsSent, packetsReceived, bytesSent, bytesReceived                atomic.Uint64
	streamsDialled, streamsAccepted, streamBytesSent, streamBytesReceived atomic.Uint64
	delivered, duplicates, spread, unknown, queueDropped                  atomic.Uint64
	rejectedCluster, rejectedKey, rejectedMalformed, rejectedBusy         atomic.Uint64
	oversize, heals                                                       atomic.Uint64
	missing                                                               atomic.Int64
}

// reject counts a rejected packet or stream by its cause.
func (c *counters) reject(err error) {
	switch {
	case errors.Is(err, errCluster):
		c.rejectedCluster.Add(1)
	case errors.Is(err, errKey):
		c.rejectedKey.Add(1)
	default: // includes silent and timed-out streams
		c.rejectedMalformed.Add(1)
	}
}
