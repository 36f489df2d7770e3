//go:build linux

package ruleset

import (
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// track puts an entry into the kernel's table: from, to, and both as the receiver sees them.
func track(t *testing.T, protocol byte, ends ...string) ctflow.Flow {
	t.Helper()
	at := func(i int) netip.AddrPort { return netip.MustParseAddrPort(ends[i]) }
	f := ctflow.Flow{Original: ctflow.Tuple{Protocol: protocol, Src: at(0), Dst: at(1)}, Reply: ctflow.Tuple{Protocol: protocol, Src: at(3), Dst: at(2)}}
	as := func(t ctflow.Tuple) netlink.IPTuple {
		return netlink.IPTuple{Protocol: protocol, SrcIP: t.Src.Addr().AsSlice(), SrcPort: t.Src.Port(), DstIP: t.Dst.Addr().AsSlice(), DstPort: t.Dst.Port()}
	}
	family := uint8(unix.AF_INET6)
	if at(0).Addr().Is4() {
		family = unix.AF_INET
	}
	entry := &netlink.ConntrackFlow{FamilyType: family, Forward: as(f.Original), Reverse: as(f.Reply), TimeOut: 600}
	linktest.Must(t, netlink.ConntrackCreate(netlink.ConntrackTable, netlink.InetFamily(family), entry))
	return f
}

// Each kind of update deletes the entries that it makes stale, with one dump, and leaves all others.
func TestSweep(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	for _, text := range []string{"192.0.2.1", "192.0.2.2", "2001:db8::1", "10.42.0.254"} {
		a := netip.MustParseAddr(text)
		own := &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
		linktest.Must(t, netlink.AddrAdd(linktest.Device(t, "lo"), &netlink.Addr{IPNet: own, Flags: unix.IFA_F_NODAD}))
	}
	linktest.Await(t, "local route", func() bool {
		local, err := localPrefixes()
		return err == nil && local.contain(netip.MustParseAddr("2001:db8::1"))
	})
	container := []netip.Addr{netip.MustParseAddr("10.42.0.2"), netip.MustParseAddr("fd42::2")}
	n := Network{Subnets: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/24"), netip.MustParsePrefix("fd42::/64")}, Containers: container}
	for p := range uint16(1000) {
		n.Published = append(n.Published, Published{UDP: true, Port: 5000 + p, To: container, ToPort: 5000 + p})
	}
	n.Published = append(n.Published, Published{UDP: true, Address: netip.MustParseAddr("192.0.2.1"), Port: 53, To: container, ToPort: 53})

	const udp, tcp = unix.IPPROTO_UDP, unix.IPPROTO_TCP
	plain := func(protocol byte, from, to string) ctflow.Flow { return track(t, protocol, from, to, from, to) }
	var kept []ctflow.Flow
	s := newSweeper(slog.New(slog.DiscardHandler))
	defer s.close()
	update := func(what string, gap bool, sweeps int, stale ...ctflow.Flow) {
		t.Helper()
		before := s.sweeps
		s.update([]Network{n}, gap)
		s.workers.Wait()
		var left []ctflow.Flow
		_, err := ctflow.Delete(func(f ctflow.Flow) bool { left = append(left, f); return false })
		linktest.Must(t, err)
		for _, f := range slices.Concat(kept, stale) {
			if is := slices.Contains(left, f); is == slices.Contains(stale, f) {
				t.Errorf("%s: %v is in the table: %v", what, f, is)
			}
		}
		if s.sweeps-before != sweeps {
			t.Errorf("%s: %d dumps, want %d", what, s.sweeps-before, sweeps)
		}
		kept = slices.DeleteFunc(kept, func(f ctflow.Flow) bool { return slices.Contains(stale, f) })
	}
	inbound := track(t, udp, "192.0.2.9:1", "192.0.2.1:5000", "192.0.2.9:1", "10.42.0.2:5000")
	outbound := track(t, udp, "[fd42::2]:1", "[2001:db8::9]:7", "[2001:db8::1]:999", "[2001:db8::9]:7")
	kept = []ctflow.Flow{
		inbound, outbound,
		track(t, tcp, "10.42.0.2:1", "192.0.2.9:80", "192.0.2.1:999", "192.0.2.9:80"),
		track(t, udp, "192.0.2.9:1", "192.0.2.1:7000", "192.0.2.9:1", "172.17.0.2:7000"), // Docker's
		plain(udp, "192.0.2.1:1", "192.0.2.9:5000"),                                      // the same port of another host
		plain(udp, "192.0.2.9:1", "192.0.2.2:53"),                                        // and of another address
		plain(tcp, "192.0.2.9:1", "192.0.2.1:5000"),                                      // and of another protocol
		plain(tcp, "10.42.0.2:1", "192.0.2.1:22"),                                        // container to host
		plain(tcp, "10.42.0.254:1", "10.42.0.2:8080"),                                    // host to container
	}
	duringGap := func() []ctflow.Flow {
		return []ctflow.Flow{
			plain(udp, "192.0.2.9:2", "192.0.2.1:5999"), plain(udp, "[2001:db8::9]:2", "[2001:db8::1]:5000"), plain(udp, "127.0.0.1:2", "127.0.0.9:5000"),
			plain(udp, "10.42.0.2:2", "192.0.2.9:7"), plain(tcp, "[fd42::2]:2", "[2001:db8::9]:80"), plain(tcp, "192.0.2.9:2", "10.42.0.2:22"),
			track(t, udp, "192.0.2.9:2", "192.0.2.1:8000", "192.0.2.9:2", "10.42.0.7:8000"), // unpublished while no daemon ran
		}
	}
	update("first container", false, 1, duringGap()...)
	update("firewall reload", true, 1, duringGap()...)
	update("no change", false, 0)
	n.Published = n.Published[1:]
	update("unpublish", false, 1, inbound)
	n.Published = append(slices.Clone(n.Published), Published{UDP: true, Port: 9000, To: container, ToPort: 9})
	update("publish", false, 1, plain(udp, "192.0.2.9:3", "192.0.2.1:9000"))
	n.Containers, n.Published = nil, nil
	update("detach", false, 1, outbound)
}

// Released addresses share a dump, which is due when one gets a new pod, or when the daemon stops.
func TestReleasedAddressesShareASweep(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	s := newSweeper(slog.New(slog.DiscardHandler))
	pod := func(i byte) []netip.Addr { return []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, i})} }
	for round, due := range []func(){func() { s.release(nil, pod(1)) }, s.cancel} {
		s.restUntil = time.Now().Add(time.Hour)
		for i := range byte(50) {
			from := netip.AddrPortFrom(pod(i)[0], 1).String()
			track(t, unix.IPPROTO_UDP, from, "198.51.100.1:53", from, "198.51.100.1:53")
			s.release(pod(i), pod(100+i))
		}
		due()
		linktest.Await(t, "empty table", func() bool {
			left, err := ctflow.Sample(1)
			return err == nil && len(left) == 0
		})
		s.workers.Wait()
		if s.sweeps != round+1 {
			t.Fatalf("%d dumps after round %d", s.sweeps, round)
		}
	}
}
