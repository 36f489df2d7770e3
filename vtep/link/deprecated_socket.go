//go:build linux

package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// socketQuery is struct inet_diag_req_v2 of include/uapi/linux/inet_diag.h.
type socketQuery struct {
	Family, Protocol, Attributes, _ uint8
	States                          uint32
	FromPort, ToPort                [2]byte
	From, To                        [16]byte
	Device                          uint32
	Cookie                          [2]uint32
}

func (q *socketQuery) Len() int { return binary.Size(q) }

func (q *socketQuery) Serialize() []byte {
	b, _ := binary.Append(nil, binary.NativeEndian, q) // its size is fixed
	return b
}

const (
	socketAnswerLen = 72 // struct inet_diag_msg, which attributes follow
	queuedAt        = 0  // SK_MEMINFO_RMEM_ALLOC
	receiveBufferAt = 4  // SK_MEMINFO_RCVBUF, in an array of 32-bit numbers
)

// Buffer is the receive buffer of a socket, in bytes.
type Buffer struct {
	Size   int // SO_RCVBUF in socket(7)
	Queued int // taken by datagrams that are not read yet
}

// ReceiveBuffer returns the buffer of the socket that gets UDP datagrams between these addresses. Its size is 0 if there
// is no such socket in the calling thread's network namespace.
//
// Deprecated: no program of this module uses it.
func ReceiveBuffer(from, to netip.AddrPort) (Buffer, error) {
	q := &socketQuery{
		Family:     uint8(familyOf(to.Addr())),
		Protocol:   unix.IPPROTO_UDP,
		Attributes: 1 << (netlink.INET_DIAG_SKMEMINFO - 1),
		States:     ^uint32(0),
	}
	q.Cookie = [2]uint32{^uint32(0), ^uint32(0)} // INET_DIAG_NOCOOKIE
	binary.BigEndian.PutUint16(q.FromPort[:], from.Port())
	binary.BigEndian.PutUint16(q.ToPort[:], to.Port())
	copy(q.From[:], from.Addr().AsSlice())
	copy(q.To[:], to.Addr().AsSlice())
	req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, 0)
	req.AddData(q)
	answers, err := req.Execute(unix.NETLINK_SOCK_DIAG, 0)
	if errors.Is(err, unix.ENOENT) {
		return Buffer{}, nil
	}
	if err != nil {
		return Buffer{}, fmt.Errorf("looking for the UDP socket at %v: %w", to, err)
	}
	for _, b := range answers {
		if len(b) < socketAnswerLen {
			continue
		}
		attrs, err := nl.ParseRouteAttrAsMap(b[socketAnswerLen:])
		if err != nil {
			return Buffer{}, fmt.Errorf("parsing the sock_diag reply for the UDP socket at %v: %w", to, err)
		}
		if v := attrs[netlink.INET_DIAG_SKMEMINFO].Value; len(v) >= receiveBufferAt+4 {
			return Buffer{
				Size:   int(binary.NativeEndian.Uint32(v[receiveBufferAt:])),
				Queued: int(binary.NativeEndian.Uint32(v[queuedAt:])),
			}, nil
		}
	}
	return Buffer{}, nil
}
