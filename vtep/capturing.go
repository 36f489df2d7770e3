package vtep

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/capture"
	packetfilter "github.com/overlayd/overlayd/vtep/capture/filter"
	"github.com/overlayd/overlayd/vtep/link"
)

// Packets are captured at the containers' ports, where both ways through the host begin and end: that of the kernel and that of
// the workers. Neither knows of it. What was dropped comes from the samples that are taken anyway.

const (
	maxCaptures = 4        // at a time
	ringSize    = 8 << 20  // bytes of a ring, unless there are many
	ringsSize   = 64 << 20 // of all rings of a capture
	// captureLook is how often a capture looks for new containers and drops.
	captureLook = 100 * time.Millisecond
)

// ErrCaptures means that as many captures run as may.
var ErrCaptures = errors.New("too many captures run on this host already")

// CaptureConfig says which packets are to be captured.
type CaptureConfig struct {
	VNI    addr.VNI // of the network; 0 = all
	MAC    addr.MAC // of the container's interface; zero = all
	Filter *packetfilter.Filter
	Snap   int // bytes of each packet that are wanted
	// SkipSealed leaves out the packets and drops of sealed networks.
	SkipSealed bool
}

// Captured is a packet that a station of this host has sent or got, or that was dropped here.
type Captured struct {
	Time     time.Time
	Network  string // "" for a datagram that belongs to none
	Endpoint string // the container, or the TAP of the host; "" for a packet that was dropped
	Sent     bool   // by that station; one that was dropped: to another host
	Dropped  forward.DropReason
	Length   int    // bytes of the whole
	Data     []byte // its first bytes, from Ethernet on
}

// Captures is what has been captured since the last time.
type Captures struct {
	Packets []Captured // valid until the function returns that is given them
	Missed  uint64     // packets since the beginning that came faster than they were taken
	Unseen  uint64     // drops since the beginning, of any network, that came faster than they were looked at
}

// recording is a capture that runs.
type recording struct {
	v       *VTEP
	cfg     CaptureConfig
	code    []bpf.RawInstruction
	places  map[interfaceOf]*place
	seen    uint64 // number of the last drop that was looked at
	ended   uint64 // missed by rings that are closed
	current Captures
}

// interfaceOf names the port of a container, or the TAP of a network of the host.
type interfaceOf struct {
	n      *network
	device string
}

// place is an interface whose packets are captured.
type place struct {
	name string // of the container, or of the TAP
	ring *capture.Ring
}

// Capture hands packets to each until ctx ends, or until each fails, whose error it returns. Networks and containers may come and go
// meanwhile. The error wraps ErrCaptures if as many run as may.
func (v *VTEP) Capture(ctx context.Context, cfg CaptureConfig, each func(Captures) error) error {
	defer v.captures.Add(-1)
	if v.captures.Add(1) > maxCaptures {
		return fmt.Errorf("%w: end one of the %d", ErrCaptures, maxCaptures)
	}
	defer v.pairs.WatchPorts()()
	r := &recording{v: v, cfg: cfg, places: map[interfaceOf]*place{}}
	var err error
	if r.code, err = cfg.Filter.Program(uint32(cfg.Snap)); err != nil {
		return err
	}
	defer func() {
		for at := range r.places {
			r.end(at)
		}
	}()
	if old := v.Samples(0); len(old) > 0 {
		r.seen = old[len(old)-1].Seq
	}
	for next := time.Now(); ctx.Err() == nil; {
		if !time.Now().Before(next) {
			next = time.Now().Add(captureLook)
			if err := r.follow(); err != nil {
				return err
			}
			r.drops()
			r.count()
			if err := r.hand(each); err != nil {
				return err
			}
		}
		if err := r.wait(time.Until(next)); err != nil {
			return err
		}
		for at, p := range r.places {
			if err := r.read(at, p, each); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

func (r *recording) end(at interfaceOf) {
	p := r.places[at]
	r.ended += p.ring.Missed()
	if err := p.ring.Close(); err != nil {
		r.v.log.Debug("cannot end a capture", "network", at.n.cfg.Name, "error", err)
	}
	delete(r.places, at)
}

func (r *recording) count() {
	r.current.Missed = r.ended
	for _, p := range r.places {
		r.current.Missed += p.ring.Missed()
	}
}

// hand hands over what there is.
func (r *recording) hand(each func(Captures) error) error {
	err := each(r.current)
	r.current.Packets = r.current.Packets[:0]
	return err
}

// wait returns when packets are there, or when the time is over.
func (r *recording) wait(limit time.Duration) error {
	fds := make([]unix.PollFd, 0, len(r.places))
	for _, p := range r.places {
		fds = append(fds, unix.PollFd{Fd: int32(p.ring.FD()), Events: unix.POLLIN})
	}
	_, err := unix.Poll(fds, int(max(limit, 0)/time.Millisecond)+1)
	if err != nil && !errors.Is(err, unix.EINTR) {
		return fmt.Errorf("wait for packets: %w", err)
	}
	for _, fd := range fds {
		if fd.Revents&unix.POLLERR != 0 {
			// The interface went down, which is told until somebody has asked.
			_, _ = unix.GetsockoptInt(int(fd.Fd), unix.SOL_SOCKET, unix.SO_ERROR)
		}
	}
	return nil
}

// read hands over the packets of a part of a ring, if one is full.
func (r *recording) read(at interfaceOf, p *place, each func(Captures) error) error {
	return p.ring.Read(func(packets []capture.Packet) error {
		host := at.n.sandbox == nil
		for i := range packets {
			x := &packets[i]
			r.current.Packets = append(r.current.Packets, Captured{
				// What the sandbox sends by the port is for the container.
				Time: x.Time, Network: at.n.cfg.Name, Endpoint: p.name, Sent: x.Sent == host, Length: x.Length, Data: x.Data,
			})
		}
		return r.hand(each)
	})
}

// follow begins and ends to capture at interfaces, as networks and containers come and go.
func (r *recording) follow() error {
	wanted := map[interfaceOf]string{}
	for _, n := range r.v.all() {
		if r.cfg.VNI != 0 && n.cfg.VNI != r.cfg.VNI || r.cfg.SkipSealed && n.cfg.Sealed {
			continue
		}
		if n.sandbox == nil && r.cfg.MAC.IsZero() {
			wanted[interfaceOf{n, n.cfg.Device}] = n.cfg.Device
		}
		for _, a := range r.v.Attachments(n.cfg.Name) {
			if !a.Router && (r.cfg.MAC.IsZero() || a.MAC == r.cfg.MAC) {
				wanted[interfaceOf{n, link.HostEnd(a.ID)}] = displayName(&a)
			}
		}
	}
	if most := ringsSize / capture.MinSize; len(wanted) > most {
		return fmt.Errorf("there are %d containers, and at most %d can be captured at a time: choose a network or an endpoint", len(wanted), most)
	}
	for at, p := range r.places {
		if _, still := wanted[at]; !still || !bound(p.ring) {
			r.end(at)
		}
	}
	for at, name := range wanted {
		if p := r.places[at]; p != nil {
			p.name = name
			continue
		}
		err := at.n.in(func() error { return r.begin(at, name, min(ringSize, ringsSize/len(wanted))) })
		if err != nil && !errors.Is(err, os.ErrClosed) { // which means that the network has just gone
			return fmt.Errorf("capture on network %s: %w", at.n.cfg.Name, err)
		}
	}
	return nil
}

// bound reports whether the interface of a ring still exists. The kernel unbinds a packet socket from a deleted interface.
func bound(ring *capture.Ring) bool {
	sa, _ := unix.Getsockname(ring.FD())
	at, ok := sa.(*unix.SockaddrLinklayer)
	return ok && at.Ifindex > 0
}

// begin starts to capture at an interface.
func (r *recording) begin(at interfaceOf, name string, size int) error {
	i, err := net.InterfaceByName(at.device)
	if err != nil {
		return nil // it is about to come, or to go
	}
	ring, err := capture.Open(i.Index, r.code, size)
	if err == nil {
		r.places[at] = &place{name, ring}
	}
	return err
}

// displayName is the container's name, or else its address or ID.
func displayName(a *Attached) string {
	if a.Name == "" && len(a.Addresses) > 0 {
		return a.Addresses[0].Addr().String()
	}
	return cmp.Or(a.Name, a.ID)
}

// drops adds what was dropped since the last time.
func (r *recording) drops() {
	for _, s := range r.v.Samples(r.seen) {
		r.current.Unseen += s.Seq - r.seen - 1
		r.seen = s.Seq
		if s.Outer {
			s.Data, s.Length = s.Data[min(header.VXLANLen, len(s.Data)):], max(s.Length-header.VXLANLen, 0)
		}
		if !r.wants(&s) {
			continue
		}
		r.current.Packets = append(r.current.Packets, Captured{
			Time: s.Time, Network: s.Network, Sent: s.Egress, Dropped: s.Reason, Length: s.Length, Data: s.Data[:min(len(s.Data), r.cfg.Snap)],
		})
	}
}

func (r *recording) wants(s *DropSample) bool {
	if r.cfg.SkipSealed && s.Sealed {
		return false
	}
	if n, err := r.v.named(s.Network); r.cfg.VNI != 0 && (err != nil || n.cfg.VNI != r.cfg.VNI) {
		return false
	}
	frame := s.Data
	if len(frame) < header.EthernetLen {
		return r.cfg.MAC.IsZero() && r.cfg.Filter.Match(frame)
	}
	if m := r.cfg.MAC; !m.IsZero() && !bytes.Equal(frame[:6], m[:]) && !bytes.Equal(frame[6:12], m[:]) {
		return false
	}
	if t := header.Ethernet(frame).EtherType(); (t == header.EtherTypeVLAN || t == header.EtherTypeQinQ) && len(frame) >= header.EthernetLen+header.VLANLen {
		const at = header.EthernetLen - 2
		frame = slices.Concat(frame[:at], frame[at+header.VLANLen:]) // as the kernel does before it runs a filter
	}
	return r.cfg.Filter.Match(frame)
}
