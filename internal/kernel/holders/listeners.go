package holders

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Listener is a TCP socket that listens, or an unconnected UDP socket.
type Listener struct {
	At     netip.AddrPort
	V6Only bool
	Device string // to which it is bound; "" = none
	Full   bool   // its accept queue is full
}

// Takes reports whether the socket receives packets for an address that arrive on a device.
func (l Listener) Takes(to netip.AddrPort, device string) bool {
	if l.V6Only && to.Addr().Is4() {
		return false
	}
	if l.Device != "" && l.Device != device {
		return false
	}
	return l.At.Port() == to.Port() && inTheWay(l.At.Addr(), to.Addr())
}

// Listeners lists the IPPROTO_TCP or IPPROTO_UDP listeners in the calling thread's namespace. It needs sock_diag(7).
func Listeners(protocol byte) (out []Listener, err error) {
	const (
		requestLen, messageLen = 56, 72 // struct inet_diag_req_v2 and inet_diag_msg
		attrV6Only             = 11
	)
	c, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	state := map[byte]int{unix.IPPROTO_TCP: unix.BPF_TCP_LISTEN, unix.IPPROTO_UDP: unix.BPF_TCP_CLOSE}[protocol]
	for i, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := make([]byte, requestLen)
		request[0], request[1] = family, protocol
		binary.NativeEndian.PutUint32(request[4:], 1<<state)
		messages, err := c.Execute(netlink.Message{
			Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | netlink.Dump},
			Data:   request,
		})
		if err != nil {
			return nil, err
		}
		for _, m := range messages {
			if len(m.Data) < messageLen {
				continue
			}
			word := func(at int) int { return int(binary.NativeEndian.Uint32(m.Data[at:])) }
			address, _ := netip.AddrFromSlice(m.Data[8:][:[]int{4, 16}[i]])
			index, queued, backlog := word(40), word(56), word(60)
			l := Listener{
				At:   netip.AddrPortFrom(address, binary.BigEndian.Uint16(m.Data[4:])),
				Full: protocol == unix.IPPROTO_TCP && queued > backlog,
			}
			if device, err := net.InterfaceByIndex(index); err == nil {
				l.Device = device.Name
			}
			attributes, _ := netlink.UnmarshalAttributes(m.Data[messageLen:])
			l.V6Only = slices.ContainsFunc(attributes, func(a netlink.Attribute) bool {
				return a.Type == attrV6Only && bytes.Equal(a.Data, []byte{1})
			})
			out = append(out, l)
		}
	}
	return out, nil
}
