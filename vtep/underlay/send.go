package underlay

//lint:file-ignore SA1019 the released field Destination.Whole needs package inject

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/inject"
)

// Destination is a peer's socket address and the endpoint that sends to it.
type Destination struct {
	Endpoint *Endpoint // nil if the peer is unreachable by UDP
	// Outside means that Endpoint is nil because the route to the peer leaves the allowed underlay.
	Outside bool
	// Whole is the injection path for unsegmented superframes, with the same addresses and ports. If it is nil, no send
	// may have Whole set.
	Whole     *inject.Path
	name      [nameLen]byte
	nameLen   uint32
	refusal   *refusal   // nil if Endpoint is
	pools     *pools     // after Avoid; nil = those of Endpoint
	gsoSource *int       // replaces the pools for messages with several datagrams; nil = nothing does
	wrap      *wrapping  // after Wrap; nil = datagrams go as they are
	connected *connected // if not nil, Endpoint is nil
}

// NewDestination describes the peer at a, reached from e, which has an address of the same family.
func NewDestination(e *Endpoint, a netip.Addr, port uint16) Destination {
	d := Destination{Endpoint: e}
	if e != nil {
		d.refusal = e.refusalOf(a)
	}
	binary.BigEndian.PutUint16(d.name[2:], port)
	if a.Is4() {
		binary.NativeEndian.PutUint16(d.name[:], unix.AF_INET)
		b := a.As4()
		copy(d.name[4:], b[:])
		d.nameLen = unix.SizeofSockaddrInet4
	} else {
		binary.NativeEndian.PutUint16(d.name[:], unix.AF_INET6)
		b := a.As16()
		copy(d.name[8:], b[:])
		d.nameLen = unix.SizeofSockaddrInet6
	}
	return d
}

// Reporter receives the outcome of each send; *forward.Egress implements it. A send of several datagrams may be
// reported in parts.
type Reporter interface {
	Report(s *forward.Send, frames, bytes int, outcome forward.DropReason)
}

// message is the metadata of one entry in Sender.msgs.
type message struct {
	send   *forward.Send
	to     *Destination
	frames int
	bytes  int
	size   int // of each datagram but the last, if there are several
}

const (
	senderIovecs = 4096
	sendControl  = 64
)

// Sender hands sends to the kernel. It belongs to one goroutine and allocates nothing once made.
type Sender struct {
	msgs         []unix.Mmsghdr
	meta         [maxBatch]message
	iov          []unix.Iovec
	ctl          []byte
	n            int // messages filled
	niov         int // iovecs used
	from         *Endpoint
	fd           int                             // of the filled messages
	source       int                             // the socket of the send that is being added
	redo         []*forward.Send                 // to be sent once more, without segmentation
	wait         bool                            // still wait for space in a full socket
	parts        [][]byte                        // of the message that addWrapped is building
	pieceHeaders [maxBatch][header.PieceLen]byte // by message
	train        []byte                          // the message for a Connection
	// whole injects unsegmented superframes.
	whole inject.Writer
}

// NewSender creates a Sender.
func NewSender() *Sender {
	return &Sender{
		msgs: make([]unix.Mmsghdr, maxBatch),
		iov:  make([]unix.Iovec, senderIovecs),
		ctl:  make([]byte, maxBatch*sendControl),
		redo: make([]*forward.Send, 0, maxBatch),
	}
}

// Send passes the sends to the kernel, in order for each source, and reports each outcome. The sends refer to pieces,
// which the caller must keep alive, as Egress.Pieces does. dest is indexed by VTEPID. Send waits for space in a full
// socket, but stops waiting after the first timeout.
func (s *Sender) Send(sends []forward.Send, pieces [][]byte, dest []Destination, to Reporter) {
	s.wait = true
	for i := range sends {
		s.add(&sends[i], pieces, dest, to)
	}
	s.flush(to)
	// GSO is now off for these destinations, so this loop cannot add to s.redo.
	for _, snd := range s.redo {
		s.add(snd, pieces, dest, to)
	}
	s.flush(to)
	s.redo = s.redo[:0]
}

// add fills in the messages of one send.
func (s *Sender) add(snd *forward.Send, pieces [][]byte, dest []Destination, to Reporter) {
	if int(snd.VTEP) >= len(dest) || dest[snd.VTEP].Endpoint == nil {
		s.addWithoutSocket(snd, pieces, dest, to)
		return
	}
	d := &dest[snd.VTEP]
	e := d.Endpoint
	if snd.Whole {
		s.inject(snd, d, pieces[snd.First], to)
		return
	}
	sources, sealed := e.sources, e.sealed
	if d.pools != nil {
		sources, sealed = d.pools.plain, d.pools.sealed
	}
	if snd.Sealed || snd.Relayed || d.wrap.applies(snd) { // the peer coalesces these with UDP GRO, and not as tunnelled TCP
		sources = sealed
	}
	s.source = sources[snd.Bucket&(len(sources)-1)]
	parts := pieces[snd.First:snd.End]
	segment := snd.Frames == 1 || e.gso && !d.refusal.now.Load()
	if d.wrap.applies(snd) {
		s.addWrapped(snd, d, parts, segment, to)
		return
	}
	if segment {
		s.message(message{send: snd, to: d, frames: snd.Frames, bytes: snd.Bytes, size: snd.Size}, parts, to)
		return
	}
	unreported := snd.Bytes
	for len(parts) > 0 {
		one := parts[:snd.PerDatagram]
		parts = parts[snd.PerDatagram:]
		bytes := min(frameBytes(snd, one), unreported) // padding does not count
		unreported -= bytes
		s.message(message{send: snd, to: d, frames: 1, bytes: bytes}, one, to)
	}
}

// addWithoutSocket handles a send for a peer that UDP does not reach.
func (s *Sender) addWithoutSocket(snd *forward.Send, pieces [][]byte, dest []Destination, to Reporter) {
	switch known := int(snd.VTEP) < len(dest); {
	case known && dest[snd.VTEP].Connected():
		s.sendConnected(snd, &dest[snd.VTEP], pieces[snd.First:snd.End], to)
	case known && dest[snd.VTEP].Outside:
		to.Report(snd, snd.Frames, snd.Bytes, forward.SendOutsideUnderlay)
	default:
		to.Report(snd, snd.Frames, snd.Bytes, forward.SendUnreachable)
	}
}

// inject flushes the earlier messages and then sends an unsegmented superframe.
func (s *Sender) inject(snd *forward.Send, d *Destination, datagram []byte, to Reporter) {
	s.flush(to)
	errno := unix.EINVAL
	if d.Whole != nil {
		source := d.Endpoint.ports[snd.Bucket&(len(d.Endpoint.ports)-1)]
		errno = s.whole.Write(d.Whole, source, snd.TOS, &snd.Offload, datagram)
		if errno == unix.EAGAIN && s.wait {
			d.Whole.Device().Wait(sendWait)
			errno = s.whole.Write(d.Whole, source, snd.TOS, &snd.Offload, datagram)
			s.wait = errno != unix.EAGAIN
		}
	}
	o := forward.NotDropped
	if errno != 0 {
		o = outcome(errno)
		if o == forward.SendFailed {
			d.Endpoint.logFailure(errno)
		}
	}
	to.Report(snd, snd.Frames, snd.Bytes, o)
}

// reserve makes room for a message of so many parts, in a batch for its socket.
func (s *Sender) reserve(m message, parts int, to Reporter) {
	fd, e := s.source, m.to.Endpoint
	if m.frames > 1 && m.to.gsoSource != nil {
		fd = *m.to.gsoSource
	}
	otherSocket := fd != s.fd || e != s.from
	full := s.n == e.batch || s.niov+parts > len(s.iov)
	if otherSocket || full {
		s.flush(to)
		s.fd, s.from = fd, e
	}
}

// message fills in one message.
func (s *Sender) message(m message, parts [][]byte, to Reporter) {
	snd, d := m.send, m.to
	s.reserve(m, len(parts), to)
	h := &s.msgs[s.n].Hdr
	h.Name, h.Namelen = &d.name[0], d.nameLen
	first := s.niov
	h.Iov = &s.iov[first]
	s.gather(parts)
	h.SetIovlen(s.niov - first)
	ctl := s.ctl[s.n*sendControl : s.n*sendControl : (s.n+1)*sendControl]
	if m.frames > 1 {
		ctl = appendControl(ctl, unix.IPPROTO_UDP, unix.UDP_SEGMENT, 2)
		binary.NativeEndian.PutUint16(ctl[unix.CmsgLen(0):], uint16(m.size))
	}
	if snd.TOS != 0 {
		level, typ := int32(unix.IPPROTO_IP), int32(unix.IP_TOS)
		if d.nameLen == unix.SizeofSockaddrInet6 {
			level, typ = unix.IPPROTO_IPV6, unix.IPV6_TCLASS
		}
		at := len(ctl)
		ctl = appendControl(ctl, level, typ, 4)
		binary.NativeEndian.PutUint32(ctl[at+unix.CmsgLen(0):], uint32(snd.TOS))
	}
	h.Control = nil
	if len(ctl) > 0 {
		h.Control = &ctl[0]
	}
	h.SetControllen(len(ctl))
	s.meta[s.n] = m
	s.n++
}

// gather appends one iovec for each run of parts that are contiguous in memory.
func (s *Sender) gather(parts [][]byte) {
	run, end := -1, uintptr(0) // the iovec that can be extended, and its end address
	for _, p := range parts {
		if len(p) == 0 {
			continue
		}
		start := uintptr(unsafe.Pointer(&p[0]))
		if run >= 0 && start == end {
			s.iov[run].SetLen(int(s.iov[run].Len) + len(p))
		} else {
			run = s.niov
			s.niov++
			s.iov[run].Base = &p[0]
			s.iov[run].SetLen(len(p))
		}
		end = start + uintptr(len(p))
	}
}

// appendControl appends the header of a control message and room for size bytes of data.
func appendControl(b []byte, level, typ int32, size int) []byte {
	at := len(b)
	b = b[:at+unix.CmsgSpace(size)]
	clear(b[at:])
	h := (*unix.Cmsghdr)(unsafe.Pointer(&b[at]))
	h.Level, h.Type = level, typ
	h.SetLen(unix.CmsgLen(size))
	return b
}

// flush sends the pending messages.
func (s *Sender) flush(to Reporter) {
	n := s.n
	s.n, s.niov = 0, 0
	var retry echoRetry
	for i := 0; i < n; {
		r, errno := s.sendmmsg(i, n)
		if errno == 0 {
			for range r {
				m := &s.meta[i]
				to.Report(m.send, m.frames, m.bytes, forward.NotDropped)
				i++
			}
			retry = echoRetry{}
			continue
		}
		m := &s.meta[i]
		switch {
		case errno == unix.EINTR:
			continue
		case errno == unix.EIO && m.frames > 1:
			s.from.refuse(m.to.refusal)
			if !slices.Contains(s.redo, m.send) { // a wrapped send may have several messages
				s.redo = append(s.redo, m.send)
			}
		case retry.again(s.from, s.fd, errno):
			continue
		default:
			o := outcome(errno)
			if o == forward.SendFailed {
				s.from.logFailure(errno)
			}
			if m.frames > 0 { // not for the first pieces of a datagram
				to.Report(m.send, m.frames, m.bytes, o)
			}
		}
		retry = echoRetry{}
		i++
	}
}

// sendmmsg hands over messages i to n, and returns how many the kernel took.
func (s *Sender) sendmmsg(i, n int) (int, unix.Errno) {
	// All buffers stay reachable: msgs and iov hold typed pointers, and the caller's pieces hold the parts that gather
	// merged. RawSyscall is safe because the call does not block: see package poll.
	r, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG,
		uintptr(s.fd), uintptr(unsafe.Pointer(&s.msgs[i])), uintptr(n-i), unix.MSG_DONTWAIT, 0, 0)
	if errno != unix.EAGAIN || !s.wait {
		return int(r), errno
	}
	// This call blocks for up to sendWait, so it goes through the Go scheduler.
	r, _, errno = unix.Syscall6(unix.SYS_SENDMMSG, uintptr(s.fd), uintptr(unsafe.Pointer(&s.msgs[i])), 1, 0, 0, 0)
	s.wait = errno != unix.EAGAIN
	return int(r), errno
}

// outcome maps a send error to a drop reason.
func outcome(errno unix.Errno) forward.DropReason {
	switch errno {
	case unix.ENOBUFS, unix.EAGAIN, unix.ENOMEM:
		return forward.SendNoBuffer
	case unix.EPERM, unix.EACCES:
		return forward.SendDenied
	case unix.ENETUNREACH, unix.EHOSTUNREACH, unix.ENETDOWN, unix.EADDRNOTAVAIL, unix.ENODEV:
		return forward.SendUnreachable
	case unix.EMSGSIZE:
		return forward.SendTooBig
	}
	return forward.SendFailed
}

// logFailure logs the first error that has no specific drop reason.
func (e *Endpoint) logFailure(errno unix.Errno) {
	e.failed.Do(func() {
		e.log.Warn("the kernel refused to send a datagram; counting further ones as "+forward.SendFailed.String(),
			"address", e.Local, "error", errno)
	})
}
