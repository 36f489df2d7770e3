//go:build e2e

package kubernetes

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// probe opens a connection, and tells whether the server answers. Thousands run at once, so a denied one costs no timeout.
type probe struct {
	from     *link.Namespace
	source   uint16 // the port
	to       netip.AddrPort
	protocol policy.Protocol
	want     bool
	got      bool
}

// prober sends probes. TCP and UDP use sockets. SCTP is an INIT and its INIT ACK on raw sockets, because not every kernel has SCTP.
type prober struct {
	port uint16 // counts the source ports
	raw  map[*link.Namespace][2]*net.IPConn

	mu    sync.Mutex
	acked map[association]bool
}

type association struct {
	from   *link.Namespace
	source uint16
	to     netip.AddrPort
}

// freshPort returns a source port for which conntrack has no entry.
func (p *prober) freshPort() uint16 {
	p.port = (p.port + 1) % 28000
	return 1024 + p.port
}

const sctpInit, sctpInitAck = 1, 2

// sctpPacket returns a packet with one chunk: RFC 9260, sections 3.1 and 3.3.2. Both ends choose the tag 1.
func sctpPacket(source, destination uint16, chunk byte) []byte {
	b := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, source), destination)
	b = append(b, 0, 0, 0, chunk-sctpInit, 0, 0, 0, 0, chunk, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1)
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// speakSCTP lets a namespace send SCTP probes, and answer them on any port.
func (p *prober) speakSCTP(t testing.TB, ns *link.Namespace) {
	var conns [2]*net.IPConn
	for family, network := range []string{"ip4:132", "ip6:132"} {
		linktest.Must(t, ns.Do(func() (err error) { conns[family], err = net.ListenIP(network, nil); return err }))
		c := conns[family]
		t.Cleanup(func() { c.Close() })
		linktest.Must(t, c.SetReadBuffer(4<<20))
		go func() {
			for b := make([]byte, 1500); ; {
				_, from, err := c.ReadFromIP(b)
				if err != nil {
					return
				}
				theirs, ours := binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:])
				if b[12] == sctpInit {
					_, _ = c.WriteToIP(sctpPacket(ours, theirs, sctpInitAck), from) // the client notices
					continue
				}
				a, _ := netip.AddrFromSlice(from.IP)
				p.mu.Lock()
				p.acked[association{ns, ours, netip.AddrPortFrom(a.Unmap(), theirs)}] = true
				p.mu.Unlock()
			}
		}()
	}
	p.raw[ns] = conns
}

// dial sends the first packet, and returns the socket.
func (x *probe) dial() (int, error) {
	kind, port := unix.SOCK_STREAM, int(x.to.Port())
	if x.protocol == policy.UDP {
		kind = unix.SOCK_DGRAM
	}
	var own, to unix.Sockaddr = &unix.SockaddrInet6{Port: int(x.source)}, &unix.SockaddrInet6{Addr: x.to.Addr().As16(), Port: port}
	fd, err := unix.Socket(unix.AF_INET6, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0) // which does IPv4 too
	if err != nil {
		return -1, err
	}
	err = cmp.Or(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}),
		unix.Bind(fd, own), unix.Connect(fd, to))
	if err == unix.EINPROGRESS {
		return fd, nil
	} else if err == nil && x.protocol == policy.UDP {
		_, err = unix.Write(fd, []byte("?"))
	}
	return fd, err
}

// send waits until the wanted answers have arrived or patience ends, and then a little longer for unwanted ones. It sets got.
func (p *prober) send(t testing.TB, all []*probe, patience time.Duration) {
	t.Helper()
	const stragglers = 20 * time.Millisecond
	bySource, sockets := map[*link.Namespace][]*probe{}, map[*probe]int{}
	defer func() {
		for _, fd := range sockets {
			unix.Close(fd)
		}
	}()
	p.mu.Lock()
	p.acked = map[association]bool{}
	p.mu.Unlock()
	for _, x := range all {
		x.got, bySource[x.from] = false, append(bySource[x.from], x)
	}
	for ns, some := range bySource {
		linktest.Must(t, ns.Do(func() (err error) {
			for _, x := range some {
				if x.protocol != policy.SCTP {
					sockets[x], err = x.dial()
				} else {
					_, err = p.raw[ns][x.to.Addr().BitLen()/128].WriteToIP(sctpPacket(x.source, x.to.Port(), sctpInit), &net.IPAddr{IP: x.to.Addr().AsSlice()})
				}
				if err != nil {
					return err
				}
			}
			return nil
		}))
	}
	collect := func() (complete bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		complete = true
		for _, x := range all {
			if fd, has := sockets[x]; !has {
				x.got = p.acked[association{x.from, x.source, x.to}]
			} else if !x.got {
				n, _ := unix.Read(fd, make([]byte, 1))
				x.got = n > 0
			}
			complete = complete && (x.got || !x.want)
		}
		return complete
	}
	for end := time.Now().Add(patience); !collect() && time.Now().Before(end); {
		time.Sleep(stragglers)
	}
	time.Sleep(stragglers)
	collect()
}
