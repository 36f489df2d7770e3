package vtep

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/safchain/ethtool"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// arrivals returns a function that calls its argument for each frame that a device of the current namespace has received since.
func arrivals(t *testing.T, device string) func(each func(frame []byte)) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	linktest.Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	linktest.Must(t,
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20), unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: bpf.Swap16(unix.ETH_P_ALL), Ifindex: linktest.Device(t, device).Attrs().Index}))
	buf := make([]byte, 1<<17)
	return func(each func([]byte)) {
		for n, err := unix.Read(fd, buf); err == nil; n, err = unix.Read(fd, buf) {
			each(buf[:n])
		}
	}
}

// datagramOf returns the source port and the payload of an underlay frame for the VXLAN port, or nil.
func datagramOf(frame []byte) (source uint16, payload []byte) {
	udp := header.EthernetLen + header.IPv4MinLen
	if frame[header.EthernetLen]>>4 == 6 {
		udp = header.EthernetLen + header.IPv6Len
	}
	if len(frame) < udp+header.UDPLen+header.VXLANLen || binary.BigEndian.Uint16(frame[udp+2:]) != header.VXLANPort {
		return 0, nil
	}
	return binary.BigEndian.Uint16(frame[udp:]), frame[udp+header.UDPLen:]
}

// isJoinedTCP reports whether a payload is one frame of IPv4 that is larger than the wire's.
func isJoinedTCP(payload []byte) bool {
	const ip = header.VXLANLen + header.EthernetLen
	return len(payload) > 2000 && header.VXLAN(payload).ValidVNI() && int(binary.BigEndian.Uint16(payload[ip+2:])) == len(payload)-ip
}

func encapsulated(vni addr.VNI, frame []byte) []byte {
	b := make([]byte, header.VXLANLen)
	header.VXLAN(b).Encode(vni)
	return append(b, frame...)
}

func sendToPort(t *testing.T, from *net.UDPConn, to netip.Addr, payload []byte) {
	t.Helper()
	_, err := from.WriteToUDPAddrPort(payload, netip.AddrPortFrom(to, header.VXLANPort))
	linktest.Must(t, err)
}

func (h *host) feature(name string) Feature {
	h.t.Helper()
	all := h.tell("status").Status.Features
	return all[slices.IndexFunc(all, func(f Feature) bool { return f.Name == name })]
}

// GRO coalesces the inner TCP of a plain network and, at the same time, the datagrams of an encrypted one.
func TestCardJoinsPlainAndEncrypted(t *testing.T) {
	secret := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 43, 0, byte(1 + i)}) }
	for family := range underlays {
		t.Run(family, func(t *testing.T) {
			r := withCard(t)
			var hosts [2]*host
			for i := range hosts {
				n := red(i, family)
				n.Sealed, n.Addresses = true, []netip.Prefix{netip.PrefixFrom(secret(i), 24)}
				hosts[i] = r.startAt(t, i, Config{Networks: []Network{blue(i, family), n}, Queues: 2})
			}
			for i, h := range hosts {
				linktest.Await(t, "wish for a key", func() bool { return len(h.tell("keys").Wanted) == 1 })
				agree(t, hosts, family, i)
			}
			r.enter(t, 1)
			wire := arrivals(t, "eth0")
			for range 8 { // from many source ports
				r.exchange(t, overlay, 1000)
				r.exchange(t, secret, 1000)
			}
			flows := []*flow{r.startStream(t, overlay), r.startStream(t, secret)}
			var joinedPlain, joinedSealed bool
			plainPorts, sealedPorts := map[uint16]bool{}, map[uint16]bool{}
			linktest.Await(t, "joined packets of both kinds", func() bool {
				wire(func(frame []byte) {
					switch port, payload := datagramOf(frame); {
					case probe.Is(payload) || probe.IsFrame(payload): // the measurement of loss tests each source port
					case seal.Is(payload):
						sealedPorts[port], joinedSealed = true, joinedSealed || len(payload) > 2000
					case payload != nil:
						plainPorts[port], joinedPlain = true, joinedPlain || isJoinedTCP(payload)
					}
				})
				return joinedPlain && joinedSealed
			})
			for _, f := range flows {
				f.goesOn(t)
			}
			r.stream(t)
			for port := range sealedPorts {
				if plainPorts[port] {
					t.Errorf("port %d sends plain and encrypted datagrams", port)
				}
			}
		})
	}
}

// Joined segments that the fast path leaves reach the TAP unchanged and count one by one. A wrong inner checksum is still found.
// Each source begins with trains that the card joins as datagrams, so this also covers the change between the two kinds of GRO.
func TestJoinedSegmentsOnTheSlowPath(t *testing.T) {
	const segments, sources, mss = 40, 8, 1200 // the MTU admits larger segments
	for family, ends := range underlays {
		t.Run(family, func(t *testing.T) {
			r := withCard(t)
			r.inRouter(t, func() {
				tool, err := ethtool.NewEthtool()
				linktest.Must(t, err)
				defer tool.Close()
				linktest.Must(t, tool.Change(wireTo(1), map[string]bool{"tx-checksum-ip-generic": false})) // or no receiver would verify anything
			})
			r.startAt(t, 0, Config{Networks: []Network{red(0, family)}}) // answers the probes that the fast path needs over IPv6
			h := r.startAt(t, 1, Config{Networks: []Network{blue(1, family)}, Queues: 2})
			wire, tap := arrivals(t, "eth0"), arrivals(t, "blue0")
			stream := frametest.Pattern(segments * mss)
			var train []byte
			for i := range segments { // the fast path takes only frames for the TAP's own MAC address
				train = append(train, encapsulated(42, frametest.TCP4(frametest.Opts{Seq: uint32(i * mss), Data: stream[i*mss:][:mss]}).Bytes())...)
			}
			size, sent := len(train)/segments, uint64(0)
			round := func(from *net.UDPConn, train []byte, want int) (joined bool) {
				sendToPort(t, from, ends[1], train)
				sent += segments
				linktest.Await(t, "the train's bytes at the TAP", func() bool {
					tap(func(frame []byte) {
						const tcp = header.EthernetLen + header.IPv4MinLen
						seq, data := binary.BigEndian.Uint32(frame[tcp+4:]), frame[tcp+header.TCPMinLen:]
						if want -= len(data); !bytes.HasPrefix(stream[seq:], data) {
							t.Fatalf("the %d bytes at %d are not those that were sent", len(data), seq)
						}
					})
					return want == 0
				})
				wire(func(frame []byte) { _, payload := datagramOf(frame); joined = joined || isJoinedTCP(payload) })
				return joined
			}
			r.enter(t, 0)
			for range sources {
				from := linktest.UDP(t, netip.AddrPortFrom(ends[0], 0))
				raw, err := from.SyscallConn()
				linktest.Must(t, err)
				linktest.Must(t, raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, size) }), err)
				linktest.Await(t, "joined segments", func() bool { return round(from, train, len(stream)) })
				spoilt := slices.Clone(train)
				spoilt[segments/2*size-1] ^= 1
				round(from, spoilt, len(stream)-mss)
			}
			h.tell("stop")
			c := h.network().Counters
			if c.UnderlayIn.Frames != sent || c.Drops[forward.BadChecksum] != sources || c.UnderlayIn.Bytes != sent*uint64(size-header.VXLANLen) {
				t.Errorf("%d frames were sent, %d of them spoilt: %+v", sent, sources, c)
			}
			conserved(t, "the receiver", c)
		})
	}
}

// Fragments reach overlayd, also from a source whose TCP the card joins, and from a kernel's source port while the port is shared.
func TestFragmentedDatagrams(t *testing.T) {
	for family, ends := range underlays {
		for _, mode := range []string{"alone", "shared"} {
			t.Run(family+" "+mode, func(t *testing.T) {
				p := newPair(t)
				linktest.Must(t, link.SetMTU("eth0", 1280))
				from := linktest.UDP(t, netip.AddrPortFrom(ends[0], 40000))
				if mode == "shared" {
					p.addForeign(t, 1, family, 7, 0)
				}
				h := p.startAt(t, 1, Config{Networks: []Network{blue(1, family)}, Queues: 2})
				arrives := func(size int) {
					want := h.network().Counters.UnderlayIn.Frames + 1
					sendToPort(t, from, ends[1], encapsulated(42, frametest.TCP4(frametest.Opts{Payload: size}).Bytes()))
					linktest.Await(t, "the frame", func() bool { return h.network().Counters.UnderlayIn.Frames == want })
				}
				for range 50 { // more than five clock ticks
					arrives(1100)
				}
				arrives(1380)
				arrives(1100)
			})
		}
	}
}

// An underlay without Ethernet headers has no tc program, so the sk_lookup program alone steers.
func TestUnderlayOfTUNs(t *testing.T) {
	p := newPair(t)
	var tuns [2]*os.File
	for i := range tuns {
		p.enter(t, i)
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		linktest.Must(t, err)
		request, err := unix.NewIfreq("tun0")
		linktest.Must(t, err)
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		linktest.Must(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request), link.SetUp("tun0"))
		tuns[i] = os.NewFile(uintptr(fd), "tun0")
		linktest.Must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: linktest.Device(t, "tun0").Attrs().Index, Src: underlays["IPv4"][i].AsSlice(),
			Dst: &net.IPNet{IP: underlays["IPv4"][1-i].AsSlice(), Mask: net.CIDRMask(32, 32)},
		}))
	}
	var copying sync.WaitGroup
	t.Cleanup(func() { tuns[0].Close(); tuns[1].Close(); copying.Wait() })
	for i := range tuns {
		copying.Go(func() {
			for buf := make([]byte, 2000); ; {
				n, err := tuns[i].Read(buf)
				if err != nil {
					return
				}
				_, _ = tuns[1-i].Write(buf[:n]) // the test notices a loss
			}
		})
	}
	p.addForeign(t, 0, "IPv4", 7, 0)
	hosts := p.startBoth(t, "IPv4")
	p.exchange(t, overlay, 1400)
	p.stream(t)
	p.addForeign(t, 1, "IPv4", 7, 0)
	p.foreignWorks(t)
	p.stream(t)
	for _, h := range hosts {
		if f := h.feature(FeatureTunnelGRO); !f.On {
			t.Errorf("%+v", f)
		}
	}
}

// The kernel frees the port some time after kill -9. The next process copes with that, also if it binds the port itself.
func TestStartRightAfterKill(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4")
	for _, disable := range [][]string{nil, {FeatureTunnelGRO}, nil} {
		p.enter(t, 1)
		next := startHost(t)
		hosts[1].kill()
		c := Config{Networks: []Network{blue(1, "IPv4")}, Disable: disable, Queues: 2}
		linktest.Await(t, "start", func() bool { // a busy kernel may keep the port for longer than New waits
			return next.ask(request{Op: "new", Config: &c}).Err == ""
		})
		next.tell("run")
		hosts[1] = next
		if f := next.feature(FeatureTunnelGRO); f.On != (disable == nil) {
			t.Errorf("%+v with %v turned off", f, disable)
		}
		linktest.Await(t, "answer", func() bool { return echoes(t, overlay(0), linktest.Patience/100) })
	}
}

// If a socket has the port on another address, overlayd binds its own address and says why.
func TestPortTakenOnAnotherAddress(t *testing.T) {
	p := newPair(t)
	linktest.UDP(t, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), header.VXLANPort))
	hosts := p.startBoth(t, "IPv4")
	p.exchange(t, overlay, 1000)
	if f := hosts[0].feature(FeatureTunnelGRO); f.On || !strings.Contains(f.Reason, me()) {
		t.Errorf("%+v", f)
	}
}
