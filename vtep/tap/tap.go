package tap

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

// Queue is one queue of a TAP.
type Queue interface {
	// FD returns a descriptor that is readable while a frame is queued.
	FD() int

	// Read fills frames from the queue and returns their number. It does not block if FD is readable. An empty queue
	// returns unix.EAGAIN. The caller may modify the frames. They are valid until the next Read of any queue with the
	// same Config.Memory.
	Read(frames []frame.Frame) (int, error)

	// Write writes the concatenated pieces as one frame or superframe. It neither blocks nor retains the pieces.
	// offload may use only the features in the device's Offload. The error is a unix.Errno: EIO if the interface is
	// down. Write is not safe for concurrent use.
	Write(offload *header.VirtioNet, pieces [][]byte) error
}

// SingleReader is a Queue that can read into the caller's memory. The vnet backend has it.
type SingleReader interface {
	// ReadInto is Read for one frame. buffer has room for the largest: 65,612 bytes.
	ReadInto(f *frame.Frame, buffer []byte) error
}

// Config configures a TAP.
type Config struct {
	Name   string // of the interface, at most 15 bytes
	Queues int    // requested number; the kernel may allow fewer
	// Readers is the number of reading goroutines. Queue i belongs to reader i modulo Readers, and a reader's queues
	// share one buffer. 0 = one reader per queue.
	Readers int
	// Memory holds one buffer from NewMemory per reader. Devices may share a buffer if the same goroutine reads them.
	// nil = allocate new buffers.
	Memory [][]byte
	VNet   bool // use the virtio-net header; otherwise the water backend, which has one queue
	TSO    bool // ask for TCP superframes
	USO    bool // ask for UDP superframes; needs TSO
	// Slot has the queues of the previous process, if there are any. Call Device.Store to pass them to the next.
	Slot fdstore.Slot
}

// Offload lists the offloads that a device supports in Read and Write.
type Offload struct {
	Checksum bool
	TSO      bool
	USO      bool
}

// Device is an open TAP. It exists as long as it is open: closing it removes the interface.
type Device struct {
	Name    string
	Backend string // "vnet" or "water"
	Offload Offload
	Queues  []Queue
	// Missing holds the reason for each requested feature that is unavailable: "uso", "tso", "multiqueue" or
	// "steering".
	Missing map[string]error

	// Inherited means that the interface was taken over from the previous process, with its settings and queued frames.
	Inherited bool

	slot    fdstore.Slot
	closers []func() error
}

// ErrNoDevice means that the TUN/TAP driver is unavailable.
var ErrNoDevice = errors.New("/dev/net/tun cannot be opened")

// MaxQueues is the driver's queue limit per device (MAX_TAP_QUEUES).
const MaxQueues = 256

const devTun = "/dev/net/tun"

// maxFrame is the largest frame that a TAP delivers: the largest IP packet behind two VLAN tags, rounded up.
const maxFrame = 65536 + 64

// Open creates the TAP that c describes. It fails if the name is in use, so it never takes over another program's
// interface.
func Open(c Config) (*Device, error) {
	if err := ValidName(c.Name); err != nil {
		return nil, fmt.Errorf("opening TAP %q: %w", c.Name, err)
	}
	open, queues := openVNet, max(c.Queues, 1)
	if !c.VNet {
		open, queues = openWater, 1
	}
	inherited := c.Slot.Take(queues, func(fd int) bool { // the interface may have been deleted or renamed
		var req unix.Ifreq
		return unix.IoctlIfreq(fd, unix.TUNGETIFF, &req) == nil && req.Name() == c.Name && req.Uint16()&unix.IFF_VNET_HDR != 0 == c.VNet
	})
	d, err := open(c, inherited)
	if err != nil {
		c.Slot.Remove()
		return nil, err
	}
	d.slot, d.Inherited = c.Slot, inherited != nil
	return d, nil
}

// Store puts the queues into Config.Slot. Call it when the interface is set up.
func (d *Device) Store() {
	var fds []int
	for _, q := range d.Queues {
		fds = append(fds, q.FD())
	}
	d.slot.Put(fds...)
}

// ValidName rejects invalid interface names (dev_valid_name), and names that the kernel would expand as a pattern.
func ValidName(name string) error {
	switch {
	case len(name) == 0 || len(name) >= unix.IFNAMSIZ:
		return fmt.Errorf("the name must have 1 to %d bytes", unix.IFNAMSIZ-1)
	case name == ".", name == "..", strings.ContainsAny(name, "/:% \t\n\v\f\r\x00"):
		return errors.New("the name must not be . or .. and not contain /, :, %, NUL or white space")
	}
	return nil
}

// Close removes the interface, unless it is stored for the next process. No Read or Write may be under way.
func (d *Device) Close() error {
	d.slot.Release()
	var errs []error
	for _, c := range d.closers {
		errs = append(errs, c())
	}
	d.closers, d.slot = nil, fdstore.Slot{}
	return errors.Join(errs...)
}

// openError explains why the driver could not be opened.
func openError(err error) error {
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return fmt.Errorf("%w: %v: load the driver (modprobe tun) or give the container the device", ErrNoDevice, err)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%w: %v: run as root, or let this user read and write it", ErrNoDevice, err)
	}
	return fmt.Errorf("%w: %v", ErrNoDevice, err)
}

// createError explains why the interface could not be created, and wraps the errno. The caller looks up the owner of a
// name in use.
func createError(name string, err error) error {
	switch {
	case errors.Is(err, unix.EBUSY), errors.Is(err, unix.EEXIST):
		return fmt.Errorf("creating TAP %s: the name is taken: %w", name, err)
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("creating TAP %s: CAP_NET_ADMIN is missing: run as root or grant it: %w", name, err)
	case errors.Is(err, unix.EINVAL):
		return fmt.Errorf("creating TAP %s: the name is not valid or belongs to an interface that is not a TAP: %w", name, err)
	}
	return fmt.Errorf("creating TAP %s: %w", name, err)
}
