package pathprobe

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/header"
)

const probeWait = 600 * time.Millisecond

// exchange sends a payload from a new socket, and waits for a packet that isAnswer accepts. It ignores the kernel's path MTU.
//
// A raw socket gets the ICMP errors about all packets of its protocol to the host. Bytes 4 to 7 of its payload must be random, because
// they identify the errors about this packet. They are TCP's sequence number, or the identifier and sequence number of a ping.
func exchange(kind, protocol int, to netip.AddrPort, payload []byte, isAnswer func([]byte) bool) error {
	s, err := openProbeSocket(kind, protocol, to)
	if err != nil {
		return err
	}
	defer unix.Close(s.fd)
	if _, err := unix.Write(s.fd, payload); err != nil {
		return err
	}
	for end := time.Now().Add(probeWait); time.Now().Before(end); {
		packet, err := s.receive(payload, end)
		if err != nil {
			return err
		}
		if len(packet) >= header.TCPMinLen && isAnswer(packet) {
			return nil
		}
	}
	return os.ErrDeadlineExceeded
}

// probeSocket is the connected socket of one probe.
type probeSocket struct {
	fd        int
	raw, ipv4 bool
}

func openProbeSocket(kind, protocol int, to netip.AddrPort) (probeSocket, error) {
	family, level, discover, report := unix.AF_INET6, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_RECVERR
	if to.Addr().Is4() {
		family, level, discover, report = unix.AF_INET, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_RECVERR
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return probeSocket{}, err
	}
	err = cmp.Or(
		unix.SetsockoptInt(fd, level, discover, unix.IP_PMTUDISC_PROBE),
		unix.Connect(fd, rawip.Sockaddr(to)),
		unix.SetsockoptInt(fd, level, report, 1), // last, because an unconnected raw socket would get the errors about all hosts
	)
	if err != nil {
		unix.Close(fd)
		return probeSocket{}, err
	}
	return probeSocket{fd: fd, raw: kind == unix.SOCK_RAW, ipv4: to.Addr().Is4()}, nil
}

// receive waits for a packet, or for an error about the sent payload. The packet has no IP header, and is empty if none has come.
func (s probeSocket) receive(sent []byte, deadline time.Time) ([]byte, error) {
	timeout := max(0, int(time.Until(deadline).Milliseconds())) + 1
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}}, timeout) // Read has the result
	buf := make([]byte, smallest)
	n, err := unix.Read(s.fd, buf)
	switch {
	case err != nil && s.raw:
		return nil, s.errorAbout(sent)
	case errors.Is(err, unix.EAGAIN):
		return nil, nil
	case err != nil:
		return nil, err
	case s.raw && s.ipv4:
		headerLen := 4 * int(buf[0]&0xf)
		return buf[min(headerLen, n):n], nil
	}
	return buf[:n], nil
}

// errorAbout takes one ICMP error from the queue of a raw socket. It returns nil unless that quotes the sent payload.
func (s probeSocket) errorAbout(sent []byte) error {
	const idStart, idEnd = 4, 8 // a router quotes at least 8 bytes
	quoted, control := make([]byte, idEnd), make([]byte, 128)
	n, controlLen, _, _, err := unix.Recvmsg(s.fd, quoted, control, unix.MSG_ERRQUEUE)
	if err != nil || n < idEnd || !bytes.Equal(quoted[idStart:], sent[idStart:idEnd]) {
		return nil
	}
	messages, err := unix.ParseSocketControlMessage(control[:controlLen])
	if err != nil || len(messages) == 0 {
		return err
	}
	// The socket has asked for no other control message.
	var report unix.SockExtendedErr
	if _, err := binary.Decode(messages[0].Data, binary.NativeEndian, &report); err != nil {
		return err
	}
	return unix.Errno(report.Errno)
}
