package rtnl

import (
	"errors"
	"math/rand/v2"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Subscription selects notifications of the calling thread's network namespace.
type Subscription struct {
	Protocol int    // such as unix.NETLINK_ROUTE
	Groups   uint32 // the multicast groups; group n has the bit 1<<(n-1)

	// AllNamespaces adds the namespaces that have an ID in this one. It needs CAP_NET_BROADCAST.
	AllNamespaces bool
	// RandomPort leaves the port that equals the process ID to the sockets that write. A reader can then recognise their changes.
	RandomPort bool
	// Buffer is how many bytes may wait in the kernel, if the caller may exceed the default.
	Buffer int
	// Filter is a classic BPF program that drops notifications in the kernel. It may be nil.
	Filter []unix.SockFilter
}

// Subscribe opens a socket for notifications. It uses the runtime's poller, so Close interrupts a read. A read fails once with ENOBUFS
// after notifications were lost. The error of Subscribe is an *os.SyscallError.
func Subscribe(s Subscription) (*os.File, error) {
	fd, err := s.open()
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}

func (s Subscription) open() (fd int, err error) {
	fd, err = socket(s.Protocol)
	if err != nil {
		return -1, os.NewSyscallError("socket(AF_NETLINK)", err)
	}
	err = s.setOptions(fd)
	if err == nil {
		err = os.NewSyscallError("bind(AF_NETLINK)", s.bind(fd))
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func (s Subscription) setOptions(fd int) error {
	if s.Buffer > 0 {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, s.Buffer) // a smaller buffer only overflows sooner
	}
	if s.AllNamespaces {
		if err := unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_LISTEN_ALL_NSID, 1); err != nil {
			return os.NewSyscallError("setsockopt(NETLINK_LISTEN_ALL_NSID)", err)
		}
	}
	if len(s.Filter) == 0 {
		return nil
	}
	program := &unix.SockFprog{Len: uint16(len(s.Filter)), Filter: &s.Filter[0]}
	return os.NewSyscallError("setsockopt(SO_ATTACH_FILTER)", unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program))
}

func (s Subscription) bind(fd int) error {
	address := &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: s.Groups}
	if !s.RandomPort {
		return unix.Bind(fd, address)
	}
	for {
		address.Pid = 1<<30 | rand.Uint32N(1<<30) // above all process IDs
		if err := unix.Bind(fd, address); err != unix.EADDRINUSE {
			return err
		}
	}
}

// Receive waits for a datagram of a subscription, and returns its messages. They refer to buf, which should have MaxDatagram bytes.
// An error of the kernel is a unix.Errno.
func Receive(subscription *os.File, buf []byte) ([]syscall.NetlinkMessage, error) {
	n, err := subscription.Read(buf)
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return nil, errno
	}
	if err != nil {
		return nil, err
	}
	return syscall.ParseNetlinkMessage(buf[:n])
}
