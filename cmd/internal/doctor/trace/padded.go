package trace

import (
	"context"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/header"
)

// synRounds is how many padded SYNs of each size are sent.
const synRounds = 3

// synAnswers counts the padded SYNs that the server's TCP has answered.
type synAnswers struct{ fitting, full int }

// sendPaddedSYNs sends SYNs of two sizes, in bytes of IP, to the probe's server. The smaller ones show whether the path lets padding pass
// at all. The client's kernel resets each answer, so no connection comes of it, and no application reads the padding.
func (p *Probe) sendPaddedSYNs(ctx context.Context, fitting, full int) (answers synAnswers) {
	fitting = max(fitting, rawip.HeaderLen(p.flow.Dst.Addr())+header.TCPMinLen+1)
	for range synRounds {
		large, small := p.sendPaddedSYN(full), p.sendPaddedSYN(fitting)
		p.observer.until(ctx, 4*pingTime, small.over)
		if p.observer.until(ctx, pingTime, large.over) {
			answers.full++
		}
		if small.over() {
			answers.fitting++
		}
		large.close()
		small.close()
		if answers.full > 0 || answers.fitting == 0 || ctx.Err() != nil {
			break
		}
	}
	return answers
}

// paddedSYN is a SYN that waits for its answer.
type paddedSYN struct {
	flow     Flow
	port     Probe // reserves the source port
	raw      int
	answered bool
}

// sendPaddedSYN sends one SYN from a port of its own. One that cannot be sent stays unanswered.
func (p *Probe) sendPaddedSYN(size int) *paddedSYN {
	s := &paddedSYN{flow: p.flow, port: Probe{fd: -1, source: p.flow.Src.Addr()}, raw: -1}
	_ = p.origin.ns.Do(func() error { return s.send(size) })
	return s
}

// send acts in the namespace of the calling thread.
func (s *paddedSYN) send(size int) error {
	err := s.port.open(&s.flow)
	if err != nil {
		return err
	}
	src, dst := s.flow.Src, s.flow.Dst
	family, level, option := unix.AF_INET, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
	if dst.Addr().Is6() {
		family, level, option = unix.AF_INET6, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
	}
	s.raw, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return err
	}
	if err := unix.SetsockoptInt(s.raw, level, option, unix.IP_PMTUDISC_DO); err != nil { // IPv6 has the same value
		return err
	}
	if err := unix.Bind(s.raw, rawip.Sockaddr(netip.AddrPortFrom(src.Addr(), 0))); err != nil {
		return err
	}
	if err := unix.Connect(s.raw, rawip.Sockaddr(netip.AddrPortFrom(dst.Addr(), 0))); err != nil {
		return err
	}
	_, err = unix.Write(s.raw, s.flow.Packet().Bytes(size)[rawip.HeaderLen(dst.Addr()):])
	return err
}

// over reports whether a SYN-ACK has come. A reset may be that of a firewall which dislikes the padding.
func (s *paddedSYN) over() bool {
	const most, synACK = 4096, header.TCPSyn | header.TCPAck // the socket gets all TCP from the server's address
	buf := make([]byte, 128)
	for i := 0; i < most && !s.answered; i++ {
		n, err := unix.Read(s.raw, buf)
		if err != nil {
			break
		}
		b := buf[:n]
		if s.flow.Dst.Addr().Is4() {
			b = b[min(n, 4*int(buf[0]&0xf)):]
		}
		if len(b) < header.TCPMinLen {
			continue
		}
		samePorts := be.Uint16(b) == s.flow.Dst.Port() && be.Uint16(b[2:]) == s.flow.Src.Port()
		s.answered = samePorts && b[13]&synACK == synACK
	}
	return s.answered
}

func (s *paddedSYN) close() {
	s.port.Close()
	if s.raw >= 0 {
		unix.Close(s.raw)
	}
}
