package ownvtep

import (
	"bytes"
	"context"
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/learn/wire"
	"github.com/overlayd/overlayd/dataplane/header"
)

// expectation says what has to happen to a test.
func (x *test) expectation() string {
	switch {
	case x.drop:
		return x.what + " to be dropped"
	case x.from != nil:
		return fmt.Sprintf("%s from %s to reach %s unchanged", x.what, x.from.Name(), tapName)
	case len(x.to) == 1 && x.optional == nil:
		return fmt.Sprintf("%s to go to %v alone", x.what, x.to[0])
	case len(x.to) == 1:
		return fmt.Sprintf("%s from %s to go to %v in VXLAN", x.what, tapName, x.to[0])
	}
	return fmt.Sprintf("%s to go to both peers", x.what)
}

// audit reports the first wrong thing that the program has done with a test so far.
func (t *trial) audit(x *test) error {
	f := t.recorder.fate(x.number)
	fail := func(saw, detail string) error { return &failure{expected: x.expectation(), saw: saw, detail: detail} }
	for i, got := range f.written {
		switch {
		case x.drop:
			return fail(fmt.Sprintf("%d bytes of it written to %s", len(got), tapName), showArrival(f))
		case x.from == nil:
			return fail("it written back to "+tapName, "")
		case !bytes.Equal(got, x.frame):
			return fail(describeFrame(got, t.encapsulate(x.frame)), compareFrames(got, x.frame))
		case i > 0:
			return fail("it written more than once", "")
		}
	}
	for i, d := range f.sent {
		at := slices.IndexFunc(t.peers(), func(p *peer) bool { return p.underlay == d.to.Addr() })
		if at < 0 {
			return fail(fmt.Sprintf("a datagram to %v, which is not in PEERS", d.to.Addr()), "")
		}
		switch to := t.peers()[at]; {
		case to == x.from:
			return fail("it sent back to "+to.Name(), splitHorizon)
		case x.from != nil:
			return fail("it sent on to "+to.Name(), splitHorizon)
		case d.to.Port() != header.VXLANPort:
			return fail(t.describePort(d), "")
		case !bytes.Equal(d.payload, t.encapsulate(x.frame)) || d.size != len(d.payload):
			return &failure{expected: x.expectation(), saw: describePayload(d, t.encapsulate(x.frame)), payload: d.payload, frame: x.frame}
		case to != x.optional && !slices.Contains(x.to, to):
			return fail("it go to "+to.String(), "")
		case slices.ContainsFunc(f.sent[:i], func(e datagram) bool { return e.to == d.to }):
			return fail("it sent to "+to.Name()+" more than once", "")
		}
	}
	return nil
}

const splitHorizon = "A frame from a peer goes to the TAP alone. That peer has already sent it to every other VTEP that needs it."

// missing explains why a frame has not reached all its destinations.
func (t *trial) missing(x *test) error {
	f := t.recorder.fate(x.number)
	fail := &failure{expected: x.expectation()}
	const blocked = "Your program is stuck, or waits for something else. A blocking read of one descriptor keeps it from the other:\n" +
		"wait for both with select or poll, or give each a thread."
	sockets, _ := t.sockets() // without them the report is less exact
	switch stray := t.recorder.takeStray(); {
	case x.from != nil && len(f.arrived) == 0:
		return damaged(fmt.Errorf("a frame from %s does not arrive at %s", x.from.Name(), t.host.Name()))
	case x.from != nil && slices.ContainsFunc(sockets, func(k socket) bool { return k.local.Port() == header.VXLANPort && k.unread }):
		fail.saw, fail.detail = "the datagram wait unread in your socket", blocked
	case x.from != nil:
		fail.saw, fail.detail = "your program read the datagram, but no such frame on "+tapName, showArrival(f)
	case len(f.sent) > 0:
		fail.saw = "it go only to " + reached(t.peers(), f)[0].String()
	case t.tapUnread():
		fail.saw, fail.detail = "the frame wait unread in the TAP", blocked
	case stray != nil:
		fail.saw = fmt.Sprintf("a datagram of %d bytes to %v without that frame", stray.size, stray.to)
		fail.payload, fail.frame = stray.payload, x.frame
	default:
		fail.saw = "your program read the frame, but no datagram on " + uplink
	}
	if x.what == marker {
		fail.detail = strings.TrimSpace(fail.detail + "\nBefore that, it was given " + t.latest + ".")
	}
	return fail
}

// compare shows a datagram beside the one that the kernel sends for the same frame.
func (t *trial) compare(ctx context.Context, payload, frame []byte) string {
	want := t.reference(ctx, frame)
	if want == nil {
		return ""
	}
	return fmt.Sprintf("Your UDP payload, and what the kernel on %s sends for the same frame:\n\n%s",
		t.kernel.Name(), wire.Compare(payload, want))
}

func (t *trial) describePort(d datagram) string {
	saw := fmt.Sprintf("a datagram to UDP port %d, not 4789", d.to.Port())
	for _, x := range t.tests {
		if slices.ContainsFunc(t.recorder.fate(x.number).arrived, func(a datagram) bool { return a.from == d.to }) {
			return saw + "; that is the source port of a datagram from this peer"
		}
	}
	return saw + portNote(d.to.Port())
}

func portNote(port uint16) string {
	switch port {
	case bits.ReverseBytes16(header.VXLANPort):
		return "; that is 4789 with its two bytes swapped"
	case 8472:
		return "; that is Linux's old default"
	}
	return ""
}

func describeSockets(sockets []socket) string {
	if len(sockets) == 0 {
		return "no bound UDP socket"
	}
	return fmt.Sprintf("one bound to %v%s", sockets[0].local, portNote(sockets[0].local.Port()))
}

// describePayload names the mistake in a UDP payload that differs from want.
func describePayload(d datagram, want []byte) string {
	got, frame := d.payload, want[header.VXLANLen:]
	switch at := bytes.Index(got, frame[:header.EthernetLen]); {
	case at == 0:
		return "the bare frame, without a VXLAN header"
	case at > 0 && at != header.VXLANLen:
		return fmt.Sprintf("%d bytes in front of the frame, not 8", at)
	case at < 0:
		return "a datagram without the frame's Ethernet header"
	}
	a, b, c := want[4], want[5], want[6]
	switch word := [4]byte(got[4:8]); {
	case [4]byte(got) == [4]byte{0, 0, 0, header.VXLANFlagVNI}:
		return "the I flag in byte 3, not in byte 0: the first four bytes are in reverse order"
	case got[0] != want[0]:
		return fmt.Sprintf("the flags 0x%02x, not 0x08", got[0])
	case bytes.HasPrefix(got, want[:header.VXLANLen]):
	case word == [4]byte{0, a, b, c}:
		return "the VNI in bytes 5 to 7, not in bytes 4 to 6"
	case word == [4]byte{c, b, a, 0} && a != c, word == [4]byte{0, c, b, a}:
		return "the bytes of the VNI in reverse order (little-endian)"
	case !bytes.Equal(got[4:7], want[4:7]):
		return fmt.Sprintf("VNI %d, not %d", uint32(header.VXLAN(got).VNI()), uint32(header.VXLAN(want).VNI()))
	default:
		return "reserved bits that are not zero"
	}
	return describeLength(got[header.VXLANLen:], d.size-header.VXLANLen, frame)
}

// describeFrame names the mistake in what was written to the TAP for a UDP payload.
func describeFrame(got, payload []byte) string {
	frame := payload[header.VXLANLen:]
	switch {
	case bytes.Equal(got, payload):
		return "the whole UDP payload there, with the VXLAN header still in front"
	case len(got) > len(frame) && bytes.HasSuffix(got, frame):
		return fmt.Sprintf("%d extra bytes in front of the frame", len(got)-len(frame))
	case len(got) < len(frame) && bytes.HasSuffix(frame, got):
		return fmt.Sprintf("the frame without its first %d bytes", len(frame)-len(got))
	}
	return describeLength(got, len(got), frame)
}

// describeLength describes a frame of size bytes that begins with got.
func describeLength(got []byte, size int, want []byte) string {
	switch {
	case size < len(want) && bytes.HasPrefix(want, got):
		return fmt.Sprintf("only its first %d bytes, as if a buffer were too small", size)
	case size > len(want) && bytes.HasPrefix(got, want):
		return fmt.Sprintf("%d extra bytes behind the frame", size-len(want))
	}
	return fmt.Sprintf("a frame that is changed at its offset %d", wire.FirstDifference(got, want))
}

// hexRow is how many bytes a line of a report shows.
const hexRow = 16

// compareFrames shows the row of two frames that has their first difference.
func compareFrames(got, want []byte) string {
	wrong := wire.FirstDifference(got, want)
	from := wrong / hexRow * hexRow
	row := func(b []byte) []byte { return b[from:min(from+hexRow, len(b))] }
	return fmt.Sprintf("From offset %d of the frame:\n  %-24s% x\n  %-24s% x\n  %*s^^ first wrong byte",
		from,
		fmt.Sprintf("sent (%d bytes)", len(want)), row(want),
		fmt.Sprintf("you wrote (%d bytes)", len(got)), row(got),
		24+3*(wrong-from), "")
}

// showArrival shows the start of the datagram that the program was given.
func showArrival(f fate) string {
	if len(f.arrived) == 0 {
		return ""
	}
	d := f.arrived[0]
	start := d.payload[:min(len(d.payload), header.VXLANLen+header.EthernetLen)]
	return fmt.Sprintf("The UDP payload from %v had %d bytes and began with:\n  % x", d.from, d.size, start)
}
