package tap

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

const (
	vnetHeader = header.VirtioNetMrgLen
	// readBudget limits the bytes per batch, so that the batch is processed while it is in the CPU cache.
	readBudget = 112 << 10
	// readMemory holds a batch.
	readMemory = readBudget + vnetHeader + maxFrame
	// maxPieces is IOV_MAX, less the one for the virtio-net header.
	maxPieces = 1023
)

// vnetQueue is one file of a TAP whose frames carry a virtio-net header.
//
// The frames of a batch are packed into mem, each after its virtio-net header, so that the batch stays in the cache.
type vnetQueue struct {
	fd  int
	mem []byte
	iov []unix.Iovec // allocated on demand by Write, because most queues are only read

	// Each Write changes hdr, while other threads read this queue and write to the next one in memory.
	_   cpu.CacheLinePad
	hdr [vnetHeader]byte
	_   cpu.CacheLinePad
}

func openVNet(c Config, inherited []int) (*Device, error) {
	d := &Device{Name: c.Name, Backend: "vnet", Missing: map[string]error{}}
	var fds []int
	memory := c.Memory
	for len(memory) < c.readers() {
		memory = append(memory, NewMemory())
	}
	flags := uint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if c.Queues > 1 {
		flags |= unix.IFF_MULTI_QUEUE
	}
	for i := range max(c.Queues, 1) {
		f := flags
		if i == 0 {
			f |= unix.IFF_TUN_EXCL // the first queue creates the device; the others attach to it
		}
		q, err := &vnetQueue{mem: memory[i%len(memory)]}, error(nil)
		if inherited != nil {
			q.fd = inherited[i]
		} else {
			q, err = d.openQueue(f, q.mem)
		}
		if err != nil && i == 0 && flags&unix.IFF_MULTI_QUEUE != 0 && errors.Is(err, unix.EINVAL) {
			d.Missing["multiqueue"] = err
			flags &^= unix.IFF_MULTI_QUEUE
			q, err = d.openQueue(flags|unix.IFF_TUN_EXCL, memory[0])
		}
		if err != nil && i > 0 {
			d.Missing["multiqueue"] = fmt.Errorf("the kernel gave %d queues of %d: %w", i, c.Queues, err)
			break
		}
		if err != nil {
			return nil, errors.Join(err, d.Close())
		}
		d.Queues = append(d.Queues, q)
		d.closers = append(d.closers, func() error { return unix.Close(q.fd) })
		fds = append(fds, q.fd)
		if flags&unix.IFF_MULTI_QUEUE == 0 {
			break
		}
	}
	if err := d.setOffload(c, fds); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if len(fds) > 1 {
		if err := steer(fds[0]); err != nil {
			d.Missing["steering"] = err
		}
	}
	return d, nil
}

// NewMemory allocates the buffer for one reader: see Config.Memory.
func NewMemory() []byte { return make([]byte, readMemory) }

// readers returns how many goroutines read the queues.
func (c *Config) readers() int {
	if c.Readers > 0 {
		return c.Readers
	}
	return max(c.Queues, 1)
}

func (d *Device) openQueue(flags uint16, mem []byte) (*vnetQueue, error) {
	fd, err := unix.Open(devTun, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, openError(err)
	}
	req, err := unix.NewIfreq(d.Name)
	if err == nil {
		req.SetUint16(flags)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TUNSETVNETHDRSZ, vnetHeader)
	}
	if err == nil {
		// The header is read and written in little endian whatever the host's order is.
		err = unix.IoctlSetPointerInt(fd, unix.TUNSETVNETLE, 1)
	}
	if err != nil {
		return nil, errors.Join(createError(d.Name, err), unix.Close(fd))
	}
	return &vnetQueue{fd: fd, mem: mem}, nil
}

// setOffload enables the requested offloads that the kernel supports. Checksum offload is required.
func (d *Device) setOffload(c Config, fds []int) error {
	want := uint(unix.TUN_F_CSUM)
	d.Offload = Offload{Checksum: true}
	try := func(name string, bits uint) bool {
		for _, fd := range fds {
			if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, int(want|bits)); err != nil {
				d.Missing[name] = fmt.Errorf("the kernel's TUN driver does not offer it: %w", err)
				return false
			}
		}
		want |= bits
		return true
	}
	if !try("checksum", 0) {
		return fmt.Errorf("turning on checksum offload of TAP %s: %w", d.Name, d.Missing["checksum"])
	}
	if c.TSO {
		d.Offload.TSO = try("tso", unix.TUN_F_TSO4|unix.TUN_F_TSO6|unix.TUN_F_TSO_ECN)
	}
	if c.USO && d.Offload.TSO {
		d.Offload.USO = try("uso", unix.TUN_F_USO4|unix.TUN_F_USO6)
	}
	return nil
}

func (q *vnetQueue) FD() int { return q.fd }

// Read reads until the batch is full or the queue is empty. An error after the first frame is left for the next Read.
func (q *vnetQueue) Read(frames []frame.Frame) (int, error) {
	k := 0
	for off := 0; k < len(frames) && off < readBudget; k++ {
		if err := q.ReadInto(&frames[k], q.mem[off:]); err != nil && k > 0 {
			break
		} else if err != nil {
			return 0, err
		}
		off += (vnetHeader - frame.Headroom + len(frames[k].Buf) + 63) &^ 63
	}
	return k, nil
}

// ReadInto implements SingleReader.
func (q *vnetQueue) ReadInto(f *frame.Frame, buffer []byte) error {
	for {
		// RawSyscall is safe because the descriptor is non-blocking: see package poll.
		n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(q.fd), uintptr(unsafe.Pointer(&buffer[0])), uintptr(len(buffer)))
		switch {
		case errno == unix.EINTR:
			continue
		case errno != 0:
			return errno
		case n < vnetHeader:
			return fmt.Errorf("a frame of %d bytes is shorter than its virtio-net header: %w", n, unix.EIO)
		}
		*f = frame.Frame{Buf: buffer[vnetHeader-frame.Headroom : n : n]}
		f.Offload.Decode(buffer[:vnetHeader])
		return nil
	}
}

func (q *vnetQueue) Write(offload *header.VirtioNet, pieces [][]byte) error {
	if len(pieces) > maxPieces {
		return unix.EMSGSIZE
	}
	if len(q.iov) <= len(pieces) {
		q.iov = make([]unix.Iovec, min(max(64, 2*len(pieces)), maxPieces+1))
	}
	offload.Encode(q.hdr[:])
	q.iov[0].Base = &q.hdr[0]
	q.iov[0].SetLen(vnetHeader)
	for i, p := range pieces {
		if len(p) == 0 {
			q.iov[i+1] = unix.Iovec{}
			continue
		}
		q.iov[i+1].Base = &p[0]
		q.iov[i+1].SetLen(len(p))
	}
	for {
		// The pieces stay reachable: iov holds typed pointers to them.
		_, _, errno := unix.RawSyscall(unix.SYS_WRITEV, uintptr(q.fd), uintptr(unsafe.Pointer(&q.iov[0])), uintptr(len(pieces)+1))
		switch errno {
		case 0:
			return nil
		case unix.EINTR:
			continue
		}
		return errno
	}
}
