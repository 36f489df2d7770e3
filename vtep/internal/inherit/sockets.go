package inherit

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	dnsPort   = 53
	dnsBuffer = 4 << 20 // bytes: about 10,000 queries
	// maxQueryAge is how long the C library waits for an answer.
	maxQueryAge = 5 * time.Second
	// portShare keeps large port ranges from taking the room of TAPs in the store.
	portShare = 2
)

// ReservePort is link.ReservePort for a reservation that outlasts a restart.
func ReservePort(store *fdstore.Store, udp bool, a netip.AddrPort) (io.Closer, error) {
	port := fmt.Sprintf("tcp%d.", a.Port())
	if udp {
		port = fmt.Sprintf("udp%d.", a.Port())
	}
	slot := store.Slot(port + a.Addr().String())
	if fds := slot.Take(1, nil); fds != nil {
		return reservation{os.NewFile(uintptr(fds[0]), "reserved port"), slot}, nil
	}
	socket, err := link.ReservePort(udp, a)
	if err != nil && store != nil {
		store.Prune(port) // the previous process may have held the port at another address
		socket, err = link.ReservePort(udp, a)
	}
	if f, ok := socket.(*os.File); ok {
		slot.PutFiles(portShare, f)
		socket = reservation{f, slot}
	}
	return socket, err
}

type reservation struct {
	socket io.Closer
	slot   fdstore.Slot
}

func (r reservation) Close() error {
	r.slot.Release()
	return r.socket.Close()
}

// ListenDNS returns the DNS sockets of a sandbox. Closing the listener releases both from the store.
func ListenDNS(
	store *fdstore.Store, sandbox *link.Sandbox, vni addr.VNI, log *slog.Logger,
) (udp net.PacketConn, tcp net.Listener, err error) {
	var slot fdstore.Slot
	if store != nil {
		err = sandbox.Do(func() error { slot = store.Slot("dns" + vni.String()); return nil })
	}
	for _, fd := range slot.Take(2, nil) {
		f, failed := os.NewFile(uintptr(fd), "DNS socket"), error(nil)
		if kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); kind == unix.SOCK_STREAM {
			tcp, failed = net.FileListener(f)
		} else {
			if n := dropOldQueries(fd, time.Now().Add(-maxQueryAge)); n > 0 {
				log.Warn("dropped DNS queries that waited too long for the restart", "vni", vni, "queries", n)
			}
			udp, failed = net.FilePacketConn(f)
		}
		err = errors.Join(err, failed, f.Close())
	}
	if err == nil && udp == nil {
		udp, tcp, err = sandbox.Listen(dnsPort)
	}
	if err != nil {
		return udp, tcp, err
	}
	if raw, err := udp.(syscall.Conn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // the server works without either
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, dnsBuffer)
			arrival(int(fd))
		})
	}
	slot.PutFiles(1, udp.(syscall.Conn), tcp.(syscall.Conn))
	return udp, listener{tcp, slot}, nil
}

type listener struct {
	net.Listener
	slot fdstore.Slot
}

func (l listener) Close() error {
	l.slot.Release()
	return l.Listener.Close()
}

// dropOldQueries drops and counts the datagrams that arrived before limit.
func dropOldQueries(fd int, limit time.Time) (n int) {
	for ; ; n++ {
		if _, _, err := unix.Recvfrom(fd, nil, unix.MSG_PEEK|unix.MSG_DONTWAIT); err != nil || arrival(fd).After(limit) {
			return n
		}
		_, _, _ = unix.Recvfrom(fd, nil, unix.MSG_DONTWAIT) // there is no other reader
	}
}

// arrival returns the receive timestamp of the last datagram read. The first call turns timestamps on (socket(7)).
func arrival(fd int) time.Time {
	var at unix.Timeval
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCGSTAMP, uintptr(unsafe.Pointer(&at))); errno != 0 {
		return time.Now()
	}
	return time.Unix(at.Unix())
}
