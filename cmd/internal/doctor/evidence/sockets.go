package evidence

import (
	"encoding/binary"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// socket is an answer of sock_diag(7).
type socket struct {
	facts.Socket
	remote       netip.AddrPort
	state, tries int           // tries counts the timeouts in a row
	repeated     facts.Share   // in bytes
	busy         time.Duration // with data in flight
	idle         time.Duration // since it last sent data
	unheard      time.Duration // since the last ACK
	rto          time.Duration // with its backoff
}

const allStates = 1<<(unix.BPF_TCP_CLOSING+1) - 1

// sockets calls each for the sockets of the calling thread's namespace whose state has a bit in states.
func sockets(protocol byte, states uint32, each func(socket)) {
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := make([]byte, 56) // struct inet_diag_req_v2
		request[0], request[1], request[2] = family, protocol, 1<<(attrMemory-1)|1<<(attrInfo-1)
		binary.NativeEndian.PutUint32(request[4:], states)
		dumpSockets(request, func(m []byte) {
			if s, ok := parseSocket(m, protocol == unix.IPPROTO_TCP); ok {
				each(s)
			}
		})
	}
}

const attrInfo, attrMemory = 2, 7 // INET_DIAG_INFO and INET_DIAG_SKMEMINFO

// parseSocket reads a struct inet_diag_msg and its attributes.
func parseSocket(m []byte, tcp bool) (s socket, ok bool) {
	const messageLen, retransmitTimer = 72, 1
	if len(m) < messageLen {
		return s, false
	}
	end := func(port, address int) netip.AddrPort {
		a := netip.AddrFrom16([16]byte(m[address:])).Unmap()
		if m[0] == unix.AF_INET {
			a = netip.AddrFrom4([4]byte(m[address:]))
		}
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(m[port:]))
	}
	s.Socket = facts.Socket{Inode: word(m, 68), TCP: tcp, Local: end(4, 8), Queued: int(word(m, 56)), Limit: int(word(m, 60))}
	s.remote, s.state = end(6, 24), int(m[1])
	if m[2] == retransmitTimer {
		s.tries = int(m[3])
	}
	for kind, value := range attributes(m, messageLen) {
		switch kind {
		case attrMemory:
			s.Drops = uint64(word(value, 4*unix.SK_MEMINFO_DROPS))
			if !tcp {
				s.Limit = int(word(value, 4*unix.SK_MEMINFO_RCVBUF))
			}
		case attrInfo:
			const lastDataSent, busyTime, bytesSent, bytesRetrans = 44, 168, 200, 208 // in struct tcp_info
			s.idle = time.Duration(word(value, lastDataSent)) * time.Millisecond
			s.busy = time.Duration(long(value, busyTime)) * time.Microsecond
			const rto, lastAckRecv = 8, 56
			s.rto = time.Duration(word(value, rto)) * time.Microsecond
			s.unheard = time.Duration(word(value, lastAckRecv)) * time.Millisecond
			s.repeated = facts.Share{Count: long(value, bytesRetrans), Of: long(value, bytesSent)}
		}
	}
	return s, true
}

// maxSockets limits the sockets with drops in one namespace.
const maxSockets = 256

// dropping lists the TCP listeners and the UDP sockets that have dropped packets.
func dropping(tcp, udp bool) (out []facts.Socket) {
	keep := func(s socket) {
		if s.Drops > 0 && len(out) < maxSockets {
			out = append(out, s.Socket)
		}
	}
	if tcp {
		sockets(unix.IPPROTO_TCP, 1<<unix.BPF_TCP_LISTEN, keep)
	}
	if udp {
		sockets(unix.IPPROTO_UDP, allStates, keep)
	}
	return out
}
