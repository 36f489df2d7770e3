package load

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// batchLen is how many datagrams one call moves.
const batchLen = 64

// mmsghdr is struct mmsghdr of the kernel.
type mmsghdr struct {
	hdr unix.Msghdr
	len uint32
	_   [4]byte
}

// batch holds buffers of one size and their I/O vectors.
type batch struct {
	bufs [][]byte
	iovs []unix.Iovec
	msgs []mmsghdr
}

func newBatch(size int) *batch {
	b := &batch{bufs: make([][]byte, batchLen), iovs: make([]unix.Iovec, batchLen), msgs: make([]mmsghdr, batchLen)}
	arena := make([]byte, batchLen*size)
	for i := range b.bufs {
		b.bufs[i] = arena[i*size : (i+1)*size : (i+1)*size]
		b.iovs[i].Base = &b.bufs[i][0]
		b.iovs[i].SetLen(size)
		b.msgs[i].hdr.Iov = &b.iovs[i]
		b.msgs[i].hdr.SetIovlen(1)
	}
	return b
}

// send sends the first n datagrams and returns how many the kernel accepted. An error applies to the first unsent one.
func (b *batch) send(fd, n int) (int, error) {
	got, _, errno := unix.Syscall6(unix.SYS_SENDMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.msgs[0])), uintptr(n), 0, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(got), nil
}

// offer is send for a caller that has called addProcessor. It does not wait for room in the socket's buffer.
func (b *batch) offer(fd, n int) error {
	const flags = unix.MSG_DONTWAIT
	_, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.msgs[0])), uintptr(n), flags, 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// sendEach is send with a call for each datagram.
func (b *batch) sendEach(fd, n int) (int, error) {
	for i := range n {
		// Otherwise the Go runtime takes the slow calls for blocked ones, and its monitor interrupts the sender all the time.
		_, _, errno := unix.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.msgs[i].hdr)), 0)
		switch {
		case errno != 0 && i == 0:
			return 0, errno
		case errno != 0:
			return i, nil // the next call reports a persistent error
		}
	}
	return n, nil
}

// receive waits for a datagram and reads up to a full batch. Datagram i is then b.bufs[i][:b.msgs[i].len]. Its flags
// contain MSG_TRUNC if it was truncated.
func (b *batch) receive(fd int) (int, error) {
	got, _, errno := unix.Syscall6(unix.SYS_RECVMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.msgs[0])), batchLen, unix.MSG_WAITFORONE, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(got), nil
}

// receiveQueued is receive without the wait. b.msgs[i].len is the whole length of a datagram, also if its buffer is shorter.
func (b *batch) receiveQueued(fd int) (int, error) {
	const flags = unix.MSG_DONTWAIT | unix.MSG_TRUNC
	got, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.msgs[0])), batchLen, flags, 0, 0)
	switch {
	case errno == 0:
		return int(got), nil
	case errno == unix.EAGAIN:
		return 0, nil
	}
	return 0, errno
}

// receiveOne waits for a datagram and then reads it: two calls for each.
func (b *batch) receiveOne(fd int) (int, error) {
	ready := [1]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	if n, err := unix.Poll(ready[:], int(wake.Milliseconds())); n == 0 || err != nil {
		return 0, err
	}
	m := &b.msgs[0]
	got, _, errno := unix.Syscall(unix.SYS_RECVMSG, uintptr(fd), uintptr(unsafe.Pointer(&m.hdr)), 0)
	if errno != 0 {
		return 0, errno
	}
	m.len = uint32(got)
	return 1, nil
}
