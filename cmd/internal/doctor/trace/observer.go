package trace

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

// Observer watches packets on all devices of some namespaces, and among the kernel's drops. It holds nothing but file descriptors.
type Observer struct {
	node    string
	places  []*Place // the host is first
	sockets []unix.PollFd
	drops   *kerneldrops.Tracer // nil if blind is set
	blind   error               // why the kernel's drops cannot be read
	overrun bool                // a socket has missed packets

	tracks    []*Track
	unclaimed []sighting
	openings  map[Flow]opened // the other TCP connections that have begun since the last call of Upstreams
}

// These keep the jumps of the socket filter within their 8 bits.
const (
	maxTracks     = 24
	maxUDPClients = 4
)

// Observe starts to watch the host's namespace and the given ones. It leaves out those that have gone. node names the host in steps.
func Observe(node string, others ...Place) (*Observer, error) {
	o := &Observer{node: node, openings: map[Flow]opened{}}
	// The tracer comes first, so that it has the drop of each packet that is seen. NAT may change the port, and ARP has none.
	o.drops, o.blind = kerneldrops.Open(kerneldrops.Filter{})
	for _, p := range append([]Place{{Name: HostName}}, others...) {
		if err := o.add(&p); err != nil && (p.isHost() || !errors.Is(err, link.ErrNoNamespace)) {
			o.Close()
			return nil, err
		}
	}
	pairVeths(o.places)
	o.begin()
	return o, nil
}

// begin discards the sightings from before all places were watched. Such a packet lacks a part of its way, and its retransmission
// would add that part at the end. Timestamps cannot select them, because the kernel turns those on with a delay.
func (o *Observer) begin() {
	const maxRounds = 3 // on a busy host, the sockets are never empty together
	for range maxRounds {
		discarded := 0
		for i, s := range o.sockets {
			discarded += len(o.read(nil, int(s.Fd), o.places[i]))
		}
		if discarded == 0 {
			break
		}
	}
	o.overrun = false
}

func (o *Observer) add(p *Place) error {
	if err := p.open(); err != nil {
		return err
	}
	if slices.ContainsFunc(o.places, func(q *Place) bool { return q.inode == p.inode }) {
		return p.ns.Close()
	}
	o.places = append(o.places, p)
	return p.ns.Do(func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open a packet socket in %s: %w: run as root, or with CAP_NET_RAW", p.Name, err)
		}
		o.sockets = append(o.sockets, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20) // an overrun is reported
		return errors.Join(
			rawip.Filter(fd, filter(nil, nil, nil, nil)),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS_NEW, 1),
			rawip.Listen(fd, 0),
		)
	})
}

// Close ends the observation.
func (o *Observer) Close() {
	var closing sync.WaitGroup
	for _, s := range o.sockets {
		closing.Go(func() { unix.Close(int(s.Fd)) }) // each waits for an RCU grace period
	}
	if o.drops != nil {
		o.drops.Close()
	}
	for _, p := range o.places {
		p.ns.Close()
	}
	closing.Wait()
}

// Blind reports whether the kernel's drops cannot be read.
func (o *Observer) Blind() bool { return o.blind != nil }

// place returns the watched namespace at a path.
func (o *Observer) place(path string) (*Place, error) {
	want := Place{Path: path}
	inode := nsfile.Inode(want.file())
	for _, p := range o.places {
		if p.Path == path || p.inode == inode {
			return p, nil
		}
	}
	return nil, fmt.Errorf("the network namespace %s is gone", path)
}

// tunnels returns the VXLAN devices that have a VNI.
func (o *Observer) tunnels(vni uint32) (all []*device) {
	for _, p := range o.places {
		for _, d := range p.sorted() {
			if d.VXLAN != nil && uint32(d.VXLAN.VxlanId) == vni {
				all = append(all, d)
			}
		}
	}
	return all
}

// owners returns the devices that have an address, at most one in each place.
func (o *Observer) owners(a netip.Addr) (all []*device) {
	for _, p := range o.places {
		if d := p.owner(a); d != nil {
			all = append(all, d)
		}
	}
	return all
}

// Expect starts to follow a connection that comes from elsewhere. A source port of 0 selects the first one from that address.
func (o *Observer) Expect(f Flow) (*Track, error) {
	if len(o.tracks) == maxTracks {
		return nil, fmt.Errorf("an observer follows at most %d connections", maxTracks)
	}
	t := &Track{observer: o, flow: f}
	o.tracks = slices.Insert(o.tracks, 0, t) // ahead of one that takes any port
	ports := map[uint8][]uint16{}
	var servers []uint16
	var clients []netip.Addr
	for _, t := range o.tracks {
		// DNAT may change the only port that is known, so the client's address has to select such datagrams.
		if t.flow.Protocol == header.ProtoUDP && t.flow.Src.Port() == 0 && len(clients) < maxUDPClients {
			clients = append(clients, t.flow.Src.Addr())
		}
		if f := t.flow; f.Src.Port() != 0 || f.Protocol == header.ProtoUDP {
			ports[f.Protocol] = append(ports[f.Protocol], cmp.Or(f.Src.Port(), f.Dst.Port()))
		} else if f.Protocol == header.ProtoTCP {
			servers = append(servers, f.Dst.Port())
		}
	}
	program := filter(ports[header.ProtoTCP], servers, ports[header.ProtoUDP], clients)
	for _, s := range o.sockets {
		if err := rawip.Filter(int(s.Fd), program); err != nil {
			return nil, fmt.Errorf("filter a packet socket: %w", err)
		}
	}
	return t, nil
}

// poll gives the tracks what has happened since the last call.
func (o *Observer) poll() {
	var drops []kerneldrops.Drop
	if o.drops != nil {
		drops = o.drops.Read() // first, so that the sightings before each drop are known
	}
	// A packet may have passed a socket that was already read, and show its later forms first. So these get a second chance.
	batch, start := o.unclaimed, len(o.unclaimed)
	if n, _ := unix.Poll(o.sockets, 0); n > 0 {
		for i, s := range o.sockets {
			if s.Revents != 0 {
				batch = o.read(batch, int(s.Fd), o.places[i])
			}
		}
	}
	for i := range batch[:start] {
		batch[i].again = true
	}
	slices.SortStableFunc(batch, func(a, b sighting) int { return cmp.Compare(a.at, b.at) })
	o.unclaimed = nil
	for _, s := range batch {
		taken := o.offer(s)
		if !taken && !s.again {
			o.unclaimed = append(o.unclaimed, s)
			o.noteOpening(&s)
		}
	}
	for _, t := range o.tracks {
		t.keepDrops(drops)
	}
}

// offer gives a sighting to the first track that claims it, and reports whether it was taken. All tracks get neighbour traffic.
func (o *Observer) offer(s sighting) bool {
	if s.Protocol != protoNeighbor {
		return slices.ContainsFunc(o.tracks, func(t *Track) bool { return t.claim(s) })
	}
	for _, t := range o.tracks {
		t.keep(s)
	}
	return true
}

func (o *Observer) read(batch []sighting, fd int, p *Place) []sighting {
	const most = 8192 // a flood must not keep the loop here
	buf, control := make([]byte, snapLen), make([]byte, unix.CmsgSpace(16))
	for range most {
		n, controlLen, _, from, err := unix.Recvmsg(fd, buf, control, 0)
		ll, ok := from.(*unix.SockaddrLinklayer)
		if err != nil || !ok {
			break
		}
		s := sighting{device: p.devices[ll.Ifindex], out: ll.Pkttype == unix.PACKET_OUTGOING, addressed: ll.Pkttype == unix.PACKET_HOST}
		if ll.Hatype == unix.ARPHRD_ETHER || ll.Hatype == unix.ARPHRD_LOOPBACK {
			s.packet, ok = parseFrame(buf[:n], 0)
		} else {
			s.packet, ok = parseIP(buf[:n], 0)
		}
		if stamp := control[unix.CmsgLen(0):]; ok && s.device != nil && controlLen == len(control) {
			s.at = int64(binary.NativeEndian.Uint64(stamp))*int64(time.Second) + int64(binary.NativeEndian.Uint64(stamp[8:]))
			batch = append(batch, s)
		}
	}
	if stats, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil && stats.Drops > 0 {
		o.overrun = true
	}
	return batch
}

// until polls until done is true, the time is over, or ctx ends. It returns the last result of done.
func (o *Observer) until(ctx context.Context, most time.Duration, done func() bool) bool {
	for end := time.Now().Add(most); ; {
		o.poll()
		if done() {
			return true
		} else if time.Now().After(end) || !loop.Sleep(ctx, 10*time.Millisecond) {
			return false
		}
	}
}

// linger collects what is still on its way through this host.
func (o *Observer) linger(ctx context.Context, d time.Duration) {
	o.until(ctx, d, func() bool { return false })
	o.poll()
}
