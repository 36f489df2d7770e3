package probe

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/header"
)

// Len is the length in bytes of an acknowledgement, and of the shortest probe, as a UDP payload.
const Len = 72

// LocationLen is the length in bytes of a Locate or Location message.
const LocationLen = offPort + 2

// ParcelLen is the length in bytes of a Parcel without its content.
const ParcelLen = offPort

// MaxLen is the length in bytes of the longest payload of a UDP datagram.
const MaxLen = header.MaxIPPacket - header.UDPLen

// Field offsets.
const (
	offType     = 8
	offAckFlags = 9
	offSize     = 10
	offKey      = 12
	offNonce    = 16
	offSender   = 24
	offObserved = 40
	offTag      = 56
	tagLen      = 16
	offSubject  = Len
	offPort     = offSubject + 16
)

// magic is a VXLAN header with no flag and "ovlprb1" in its reserved fields.
const magic = 0x006f766c70726231

// The flags of a probe are the last byte of its observed field. Older releases reject a message that sets offAckFlags.
const (
	offProbeFlags = offTag - 1

	flagBatches     = 1
	flagReassembles = 2
	flagTLS         = 4

	flagsOfAck = flagReassembles | flagTLS
)

// Type is the message type.
type Type uint8

// The types of message.
const (
	Probe      Type = 1 // asks for an acknowledgement
	Ack        Type = 2 // answers a probe
	Trains     Type = 3 // asks the sender of a flow for trains of datagrams
	Test       Type = 4 // asks for an answer of the same size and shape; unknown to older releases
	Answer     Type = 5 // answers a test
	Rekey      Type = 6 // reports an unknown key or replayed datagrams to their sender; unknown to older releases
	Withdrawal Type = 7 // cancels a train request; unknown to older releases
	Locate     Type = 8 // asks a hub where a node is; only in clusters with nodes behind NAT
	Location   Type = 9 // answers it, and tells the other node where the asking one is
)

// Parcel carries opaque bytes to one node. Releases up to 0.6.0 ignore it as malformed.
const Parcel Type = 10

func (t Type) String() string {
	switch t {
	case Probe:
		return "probe"
	case Ack:
		return "acknowledgement"
	case Trains:
		return "invitation"
	case Test:
		return "test"
	case Answer:
		return "answer"
	case Rekey:
		return "request for a key"
	case Withdrawal:
		return "withdrawal"
	case Locate:
		return "request for a location"
	case Location:
		return "location"
	case Parcel:
		return "parcel"
	default:
		return fmt.Sprintf("Type(%d)", uint8(t))
	}
}

// Message is a decoded message of any Type.
type Message struct {
	Type     Type
	Size     int        // bytes of the outer IP packet, as the probe was sent or as it arrived; at most 65535
	Nonce    uint64     // chosen by the prober; the flow for Trains and Withdrawal; the old key's index for Rekey
	Sender   netip.Addr // identifies the sending node; may be unset
	Observed netip.Addr // in an acknowledgement, the probe's source address; may be unset
	Shape    Shape      // Test and Answer only
	Batches  bool       // Probe only: the sender takes batches of small unencrypted frames; it replaces Observed
	// Reassembles says that the sender takes datagrams in pieces. In a Probe it replaces Observed.
	// An Ack may have it only if its probe did.
	Reassembles bool
	// TLS in a Probe asks whether its last hop is a TLS connection, and replaces Observed. In an Ack it says yes.
	// An Ack may have it only if its probe did.
	TLS     bool
	Subject netip.Addr // Locate and Location only: identifies the node in question, which the hub sees at Observed and Port
	Port    uint16
	Content string // Parcel only; its Subject identifies the receiver
}

// Errors returned by Parse.
var (
	ErrTruncated  = errors.New("too short or too long for a path probe")
	ErrNotProbe   = errors.New("not a path probe")
	ErrType       = errors.New("path probe with an unknown type or a malformed header")
	ErrUnknownKey = errors.New("path probe authenticated with an unknown key")
	ErrBadTag     = errors.New("path probe failed authentication")
)

// Is reports whether a UDP payload starts with the eight magic bytes of a message. It does not validate the rest. No
// valid VXLAN datagram matches.
func Is(datagram []byte) bool {
	return len(datagram) >= 8 && binary.BigEndian.Uint64(datagram) == magic
}

// QuotedNonce returns the nonce of a probe quoted in an ICMP error (RFC 1812, section 4.3.2.3). ok is false if the
// quote is not a probe or is too short. The quote is not authenticated, so the caller must match the nonce to a probe
// that it sent.
func QuotedNonce(quoted []byte) (nonce uint64, ok bool) {
	if !Is(quoted) || len(quoted) < offSender || Type(quoted[offType]) != Probe {
		return 0, false
	}
	return binary.BigEndian.Uint64(quoted[offNonce:]), true
}

// Append encodes m as a datagram of length bytes, authenticates it with the first key and appends it to dst. length is
// clamped between Len and MaxLen, and ignored for Locate, Location and Parcel.
func (k Keys) Append(dst []byte, m Message, length int) []byte {
	length = min(max(length, Len), MaxLen)
	if m.Type.locates() {
		length = LocationLen
	}
	if m.Type == Parcel {
		length = ParcelLen + len(m.Content)
	}
	start := len(dst)
	dst = append(dst, make([]byte, length)...)
	k.sign(dst[start:], &m)
	return dst
}

// sign encodes m at the start of b and authenticates all of b.
func (k Keys) sign(b []byte, m *Message) {
	key := k.sendKey()
	binary.BigEndian.PutUint64(b, magic)
	b[offType] = byte(m.Type)
	binary.BigEndian.PutUint16(b[offSize:], uint16(m.Size))
	copy(b[offKey:], key.id[:])
	binary.BigEndian.PutUint64(b[offNonce:], m.Nonce)
	putAddr(b[offSender:offObserved], m.Sender)
	putAddr(b[offObserved:offTag], m.Observed)
	switch {
	case m.Type == Probe && m.flags() != 0:
		clear(b[offObserved:offTag])
		b[offProbeFlags] = m.flags()
	case m.Type == Ack:
		b[offAckFlags] = m.flags() & flagsOfAck
	case m.Type.locates():
		putAddr(b[offSubject:offPort], m.Subject)
		binary.BigEndian.PutUint16(b[offPort:], m.Port)
	case m.Type == Parcel:
		putAddr(b[offSubject:ParcelLen], m.Subject)
		copy(b[ParcelLen:], m.Content)
	}
	tag := key.tag(b)
	copy(b[offTag:], tag[:])
}

func (t Type) locates() bool { return t == Locate || t == Location }

func (m *Message) flags() (flags byte) {
	if m.Batches {
		flags |= flagBatches
	}
	if m.Reassembles {
		flags |= flagReassembles
	}
	if m.TLS {
		flags |= flagTLS
	}
	return flags
}

// Parse authenticates and decodes a datagram. It returns only this package's Err values.
func (k Keys) Parse(datagram []byte) (Message, error) {
	shape := ShapePlain
	if IsFrame(datagram) {
		shape, datagram = ShapeVXLAN, datagram[wrapLen:]
	}
	if !Is(datagram) {
		return Message{}, ErrNotProbe
	}
	if len(datagram) < Len || len(datagram) > MaxLen {
		return Message{}, ErrTruncated
	}
	t := Type(datagram[offType])
	fixed := t == Ack || t == Trains || t == Rekey || t == Withdrawal
	unknown := t < Probe || t > Parcel
	wrongLength := fixed && len(datagram) != Len || t.locates() && len(datagram) != LocationLen || t == Parcel && len(datagram) < ParcelLen
	ackFlags := datagram[offAckFlags]
	wrongFlags := ackFlags != 0 && (t != Ack || ackFlags&^flagsOfAck != 0)
	wrongShape := shape != ShapePlain && t != Test && t != Answer
	if unknown || wrongLength || wrongShape || wrongFlags {
		return Message{}, ErrType
	}
	key, ok := k.receiveKey([keyIDLen]byte(datagram[offKey:]))
	if !ok {
		return Message{}, ErrUnknownKey
	}
	if !key.verify(datagram) {
		return Message{}, ErrBadTag
	}
	m := Message{
		Type:     t,
		Size:     int(binary.BigEndian.Uint16(datagram[offSize:])),
		Nonce:    binary.BigEndian.Uint64(datagram[offNonce:]),
		Sender:   getAddr(datagram[offSender:offObserved]),
		Observed: getAddr(datagram[offObserved:offTag]),
		Shape:    shape,
	}
	switch {
	case t == Probe && hasProbeFlags(datagram):
		flags := datagram[offProbeFlags]
		m.Observed, m.Batches, m.Reassembles = netip.Addr{}, flags&flagBatches != 0, flags&flagReassembles != 0
		m.TLS = flags&flagTLS != 0
	case t == Ack:
		m.Reassembles, m.TLS = ackFlags&flagReassembles != 0, ackFlags&flagTLS != 0
	case t.locates():
		m.Subject, m.Port = getAddr(datagram[offSubject:offPort]), binary.BigEndian.Uint16(datagram[offPort:])
	case t == Parcel:
		m.Subject, m.Content = getAddr(datagram[offSubject:ParcelLen]), string(datagram[ParcelLen:])
	}
	return m, nil
}

// hasProbeFlags reports whether the observed field is zero but for its last byte.
func hasProbeFlags(datagram []byte) bool {
	var zeros [offProbeFlags - offObserved]byte
	return bytes.Equal(datagram[offObserved:offProbeFlags], zeros[:])
}

// putAddr writes an address, or leaves zeros if it is invalid. It omits the zone, which has only local meaning.
func putAddr(b []byte, a netip.Addr) {
	if a.IsValid() {
		a16 := a.As16()
		copy(b, a16[:])
	}
}

// getAddr is the inverse of putAddr. The unspecified address stands for none.
func getAddr(b []byte) netip.Addr {
	a := netip.AddrFrom16([16]byte(b)).Unmap()
	if a.IsUnspecified() {
		return netip.Addr{}
	}
	return a
}
