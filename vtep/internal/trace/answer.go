package trace

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/loop"
)

// Answer waits for the TCP handshake to finish, or for the reply to a ping. It returns the socket's error or ctx.Err().
func (s *TestPacket) Answer(ctx context.Context) (err error) {
	ended := func() bool {
		if errno, _ := unix.GetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_ERROR); errno != 0 {
			if e := unix.Errno(errno); e != unix.ECONNRESET && e != unix.EPIPE { // these come after the handshake
				err = e
			}
			return true
		}
		if s.Packet.Protocol == header.ProtoICMP {
			return s.echoed()
		}
		_, notYet := unix.Getpeername(s.fd)
		return notYet == nil
	}
	for again := time.Now().Add(time.Second); !ended(); {
		if !loop.Sleep(ctx, 5*time.Millisecond) {
			return ctx.Err()
		}
		if s.Packet.Protocol == header.ProtoICMP && time.Now().After(again) { // as TCP repeats its SYN
			_, again = s.Fire(), again.Add(time.Second)
		}
	}
	return err
}

// echoed reports whether the raw socket has the reply.
func (s *TestPacket) echoed() bool {
	const most = 256
	buf := make([]byte, 128)
	for range most {
		n, err := unix.Read(s.fd, buf)
		start, reply := 0, uint8(header.ICMPv6EchoReply)
		if s.Packet.Dst.Is4() {
			start, reply = 4*int(buf[0]&0xf), header.ICMPEchoReply
		}
		if i := header.ICMP(buf[start:]); err != nil || n >= start+header.ICMPLen && i.Type() == reply && i.ID() == s.Packet.SrcPort {
			return err == nil
		}
	}
	return false
}
