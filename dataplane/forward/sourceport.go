package forward

import (
	"encoding/binary"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
)

// The datagrams of a UDP GSO batch have one source port. With Options.BatchTCP, connections that exchange small messages at the
// same time therefore leave the ports of their flow hashes, and share one.
//
// The port selects the route and the receiver's queue, so a change could reorder a flow. A connection changes its port only when
// the other end has acknowledged its last frame, or after a pause of idleAfter.

const (
	// connectionSlots is the size of the hash tables of connections. A connection without a slot keeps the port of its flow hash.
	connectionSlots = 4096
	// shareAfter is the number of acknowledged small messages in a row from which a connection may share a port. A transfer
	// always has data in flight and cannot leave a port, so its handshake must not qualify.
	shareAfter = 8
	// idleAfter is the time after which a frame counts as delivered or lost, in nanoseconds. A connection whose shared port
	// stops working returns to its own when its retransmissions are that far apart.
	idleAfter = int64(500e6)
	// bulkFor is how long connections avoid a port that has carried a GSO packet, in nanoseconds.
	bulkFor = int64(100e6)
)

// ackTable has the last acknowledgement number that each connection has received. All workers share it, because the two
// directions of a connection may have different workers. A slot also holds the high half of the connection's key.
type ackTable [connectionSlots]atomic.Uint64

func (t *ackTable) store(key uint64, ack uint32) {
	t[key%connectionSlots].Store(key>>32<<32 | uint64(ack))
}

func (t *ackTable) has(key uint64, ack uint32) bool {
	return t[key%connectionSlots].Load() == key>>32<<32|uint64(ack)
}

// isTCP reports whether the parsed frame has a TCP header. A fragment does not.
func isTCP(p *frame.Parsed) bool { return p.Proto == header.ProtoTCP && p.PayloadOff != 0 }

// connectionKey returns a hash of the connection of the TCP segment b. It is the same for both directions.
func connectionKey(vni addr.VNI, b []byte, p *frame.Parsed) uint64 {
	tcp, ip := header.TCP(b[p.L4Off:]), b[p.L3Off:]
	if p.L3 == frame.IPv4 {
		return socketHash(vni, ip[12:16], tcp.SrcPort()) + socketHash(vni, ip[16:20], tcp.DstPort())
	}
	return socketHash(vni, ip[8:24], tcp.SrcPort()) + socketHash(vni, ip[24:40], tcp.DstPort())
}

func socketHash(vni addr.VNI, address []byte, port uint16) uint64 {
	h := frame.Mix(uint64(vni)<<16, uint64(port))
	for ; len(address) > 0; address = address[4:] {
		h = frame.Mix(h, uint64(binary.BigEndian.Uint32(address)))
	}
	return h
}

// connection is a worker's state of the sending direction of a TCP connection.
type connection struct {
	key      uint64
	sentAt   int64  // time of the last frame
	next     uint32 // the sequence number after the highest one sent
	bucket   uint16 // source port of the last frame
	messages uint8  // acknowledged small messages in a row, up to shareAfter
	moved    bool   // bucket is not that of the flow hash
	newData  bool   // the last frame advanced next, so an acknowledgement of next proves that it has arrived
}

// sharedPort is the source port that the connections to a VTEP share in the current batch.
type sharedPort struct {
	vtep   fdb.VTEPID
	bucket int
}

// portChooser is a worker's state for the choice of source ports.
type portChooser struct {
	connections [connectionSlots]connection
	bulkUntil   [64]int64 // by bucket, modulo the length
	shared      []sharedPort
}

// choosePort may replace s.Bucket, which comes from the flow hash of the current frame b. s.small must be set.
// batches means that every receiver of b takes batches.
func (e *Egress) choosePort(b []byte, s *Send, batches bool) {
	if e.ports == nil {
		return
	}
	if batches && isTCP(&e.p) {
		s.Bucket = e.connectionPort(b, s)
	}
	if s.Frames > 1 {
		e.ports.bulkUntil[s.Bucket%len(e.ports.bulkUntil)] = e.now + bulkFor
	}
}

// connectionPort returns the bucket for the TCP segment b, and records the segment as its connection's last.
func (e *Egress) connectionPort(b []byte, s *Send) int {
	key, seq := connectionKey(e.net.VNI, b, &e.p), header.TCP(b[e.p.L4Off:]).Seq()
	c := &e.ports.connections[key%connectionSlots]
	idle := e.now-c.sentAt >= idleAfter
	if c.key != key && c.moved && !idle {
		return s.Bucket // the slot's owner must not forget its port
	}
	if c.key != key || idle {
		*c = connection{key: key, next: seq, bucket: uint16(s.Bucket)}
	}
	if !s.small {
		c.messages = 0
	}
	if c.newData && e.tables.acks.has(key, c.next) {
		c.messages = min(c.messages+1, shareAfter)
		bucket := s.Bucket
		if c.messages == shareAfter && !e.alone {
			bucket = e.ports.share(s, int(c.bucket), e.now)
		}
		c.bucket, c.moved = uint16(bucket), bucket != s.Bucket
	}
	if e.p.TCPFlags&header.TCPSyn != 0 { // a new connection may reuse the addresses and ports
		c.next, c.messages = seq, 0
	}
	end := seq + uint32(gso.Payload(&e.p))
	advances := int32(end-c.next) > 0
	if advances {
		c.next = end
	}
	c.sentAt, c.newData = e.now, advances && end != seq
	return int(c.bucket)
}

// share returns the shared bucket for s. The batch's first connection to a VTEP offers its current one, which has just
// delivered a frame. Connections therefore do not move to a dead route.
func (c *portChooser) share(s *Send, current int, now int64) int {
	for _, port := range c.shared {
		if port.vtep == s.VTEP {
			return port.bucket
		}
	}
	if now < c.bulkUntil[current%len(c.bulkUntil)] {
		return s.Bucket
	}
	c.shared = append(c.shared, sharedPort{s.VTEP, current})
	return current
}

// noteAck records the acknowledgement number of the accepted frame f, if it has one.
func (in *Ingress) noteAck(n *Network, f []byte) {
	if in.p.TCPFlags&header.TCPAck != 0 {
		in.tables.acks.store(connectionKey(n.VNI, f, &in.p), header.TCP(f[in.p.L4Off:]).Ack())
	}
}
