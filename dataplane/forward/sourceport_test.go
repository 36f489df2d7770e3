package forward

import (
	"math/rand/v2"
	"testing"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// batchingPair is an encrypted network on which host a sends with Options.BatchTCP. MAC(2) is on host b.
type batchingPair struct {
	t      *testing.T
	a, b   *world
	now    int64
	build  func(frametest.Opts) *frametest.Builder
	opener *seal.Opening // the test's own copy of b's key
}

func newBatchingPair(t *testing.T) *batchingPair {
	a, b := newSealedWorld(t, peerB, peerC), newSealedWorld(t, peerA)
	agree(t, a, peerA, b, peerB, 1)
	agree(t, b, peerB, a, peerA, 2)
	a.net.FDB.SetStatic(frametest.MAC(2), 0)
	opt := a.egress.opt
	opt.BatchTCP = true
	a.egress = NewEgress(a.tables, a.net, a.samples, opt)
	opener, err := seal.NewOpening(seal.Key{Index: 1, Secret: [seal.SecretLen]byte{1, 1}})
	if err != nil {
		t.Fatal(err)
	}
	return &batchingPair{t: t, a: a, b: b, now: 1e9, build: frametest.TCP4, opener: opener}
}

// sentFrame is a decrypted frame, with any padding.
type sentFrame struct {
	bytes        []byte
	parsed       frame.Parsed
	send, bucket int
}

func (f sentFrame) tcp() header.TCP { return f.bytes[f.parsed.L4Off:] }

// send passes one batch to host a, and returns what it sends to b.
func (p *batchingPair) send(frames ...frame.Frame) (out []sentFrame) {
	e := p.a.egress
	e.Process(frames, p.now)
	for e.Seal() {
		for i, s := range e.Sends {
			for _, datagram := range wire(e, i) {
				text, fault := new(seal.Opener).Open(p.opener, datagram)
				f := sentFrame{bytes: text[header.VXLANLen:], send: i, bucket: s.Bucket}
				malformed := f.parsed.Parse(f.bytes)
				if fault != seal.Sound || malformed != frame.Sound || s.TOS != innerECN(f.bytes, &f.parsed) {
					p.t.Fatalf("a wrong frame in a send with TOS %d: %x", s.TOS, text)
				}
				out = append(out, f)
			}
			e.Report(&s, s.Frames, s.Bytes, NotDropped)
		}
	}
	p.a.checkLaw(p.t)
	return out
}

// acknowledge makes b acknowledge all up to the end of f.
func (p *batchingPair) acknowledge(f sentFrame) {
	ip := frametest.IP4
	if f.parsed.L3 == frame.IPv6 {
		ip = frametest.IP6
	}
	ack := p.build(frametest.Opts{
		SrcMAC: frametest.MAC(2), DstMAC: frametest.MAC(1), Src: ip(2), Dst: ip(1), SrcPort: 80, DstPort: f.tcp().SrcPort(),
		Ack: f.tcp().Seq() + uint32(f.parsed.End-int(f.parsed.PayloadOff)),
	})
	p.a.receive(p.b.sealed(p.t, plain(ack.Bytes()))[0]...)
}

// requests returns the nth message of each of 12 connections.
func (p *batchingPair) requests(n int) (frames []frame.Frame) {
	for c := range 12 {
		length := 40 + c
		frames = append(frames, plain(p.build(frametest.Opts{SrcPort: uint16(1000 + c), Seq: uint32(n * length), Payload: length}).Bytes()))
	}
	return frames
}

// onOwnPorts reports whether all frames have the source ports of their flow hashes.
func onOwnPorts(frames []sentFrame) bool {
	for _, f := range frames {
		if f.bucket != int(f.parsed.FlowHash(f.bytes)%16) {
			return false
		}
	}
	return true
}

// sharePort exchanges messages until all connections share a send. It returns the number of the next message.
func (p *batchingPair) sharePort() int {
	for n := range shareAfter + 1 {
		sent := p.send(p.requests(n)...)
		if n < shareAfter && !onOwnPorts(sent) {
			p.t.Fatalf("a connection left its port with message %d", n)
		}
		if sends := sent[len(sent)-1].send + 1; n == shareAfter && sends != 1 {
			p.t.Fatalf("%d sends, want 1", sends)
		}
		for _, f := range sent {
			p.acknowledge(f)
		}
	}
	return shareAfter + 1
}

func TestConnectionsLeaveSharedPort(t *testing.T) {
	for name, next := range map[string]func(p *batchingPair, n int) []sentFrame{
		"without concurrency": func(p *batchingPair, n int) (sent []sentFrame) {
			for _, f := range p.requests(n) {
				sent = append(sent, p.send(f)...)
			}
			return sent
		},
		"when it is dead": func(p *batchingPair, n int) []sentFrame {
			p.send(p.requests(n)...)
			p.now += idleAfter
			return p.send(p.requests(n)...)
		},
		"when a transfer uses it": func(p *batchingPair, n int) []sentFrame {
			p.send(fromTAP(p.build(frametest.Opts{SrcPort: 1000, Seq: 1e4, Payload: 5000}).Offload(1000)))
			return p.send(p.requests(n)[1:]...)
		},
		"for a large message": func(p *batchingPair, _ int) []sentFrame {
			var frames []frame.Frame
			for c := range uint16(12) {
				frames = append(frames, plain(p.build(frametest.Opts{SrcPort: 1000 + c, Seq: 1e4, Payload: 1000}).Bytes()))
			}
			return p.send(frames...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, build := range []func(frametest.Opts) *frametest.Builder{frametest.TCP4, frametest.TCP6} {
				p := newBatchingPair(t)
				p.build = build
				sent := next(p, p.sharePort())
				if len(sent) == 0 || !onOwnPorts(sent) {
					t.Errorf("%d frames were sent, and not all from their own ports", len(sent))
				}
			}
		})
	}
}

// collidingPorts returns the client ports of n pairs of connections. The two of a pair have the same slot.
func collidingPorts(n int) (ports []uint16) {
	owners := map[uint64]uint16{}
	for port := uint16(2000); len(ports) < 2*n; port++ {
		b := frametest.TCP4(frametest.Opts{SrcPort: port}).Bytes()
		var p frame.Parsed
		p.Parse(b)
		slot := connectionKey(testVNI, b, &p) % connectionSlots
		if owner, taken := owners[slot]; taken {
			ports = append(ports, owner, port)
		}
		owners[slot] = port
	}
	return ports
}

// randomSegment returns a connection's next frame: mostly a small message. last is the previous one. The acknowledgement
// field numbers the frames.
func randomSegment(r *rand.Rand, last *frametest.Opts) frame.Frame {
	last.Ack++
	kind := r.IntN(40)
	if kind > 3 { // otherwise a retransmission
		last.Seq += uint32(last.Payload)
		last.Payload, last.TOS = 1+r.IntN(500), header.ECNECT0
	}
	switch kind {
	case 4, 5, 6, 7:
		last.Payload, last.TOS = 0, 0
	case 8:
		last.Payload = 1200
	}
	return plain(frametest.TCP4(*last).Bytes())
}

// Each source port has its own queue with random delays, and yet the frames of a connection arrive in order.
//
//test:norace
func TestPortChangesKeepOrder(t *testing.T) {
	p, r := newBatchingPair(t), rand.New(rand.NewPCG(1, 2))
	var connections []frametest.Opts
	for _, port := range collidingPorts(8) {
		connections = append(connections, frametest.Opts{SrcPort: port, Seq: 1<<32 - 20000})
	}
	var queues [16][]sentFrame
	arrived, moved := map[uint16]uint32{}, 0
	for range 4000 {
		var batch []frame.Frame
		for range 1 + r.IntN(5) {
			c := 2 * r.IntN(len(connections)/2)
			if r.IntN(40) == 0 {
				c++ // the other claimant of the slot
			}
			batch = append(batch, randomSegment(r, &connections[c]))
		}
		sent := p.send(batch...)
		if !onOwnPorts(sent) {
			moved++
		}
		for _, f := range sent {
			queues[f.bucket] = append(queues[f.bucket], f)
		}
		for range 40 {
			q := &queues[r.IntN(len(queues))]
			if len(*q) == 0 {
				continue
			}
			f := (*q)[0]
			*q = (*q)[1:]
			port := f.tcp().SrcPort()
			arrived[port]++
			if f.tcp().Ack() != arrived[port] {
				t.Fatalf("connection %d: frame %d arrived in place of frame %d", port, f.tcp().Ack(), arrived[port])
			}
			p.acknowledge(f)
		}
	}
	if moved < 400 {
		t.Errorf("only %d batches used a shared port", moved)
	}
}
