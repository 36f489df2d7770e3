package explain

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/vtep"
)

// egress is the step at which a packet leaves the cluster.
type egress struct {
	step   *overlaydv1.Step
	device string
}

// from words the step for the source after NAT, which is invalid if there is none or it is unknown.
func (e *egress) from(source netip.Addr) {
	e.step.Decision = "this host forwards it via " + e.device
	if source.IsValid() {
		e.step.Decision += fmt.Sprint(" from its address ", source)
	}
}

// observe replaces the predicted source with the one that NAT gave a real packet.
func (e *egress) observe(sent, lastSeen trace.Flow) {
	if lastSeen.Dst.Addr() == sent.Dst.Addr() && lastSeen.Src.Addr() != sent.Src.Addr() {
		e.from(lastSeen.Src.Addr())
	}
}

// natSource predicts the source of a masqueraded packet. It is invalid for other packets, and if it is unknown.
func natSource(r *vtep.Passage) netip.Addr {
	if !r.Stack.Request.Masquerades {
		return netip.Addr{}
	}
	device, err := netlink.LinkByName(r.Way.Device)
	if err != nil {
		return netip.Addr{}
	}
	own, _ := nldump.Addresses(device, nl.GetIPFamily(r.Way.Src.AsSlice())) // without them, the source is unknown
	return masqueradeSource(own, r.Way.NextHop)
}

// masqueradeSource chooses among a device's addresses of one family. The kernel ignores the src of the route. In IPv4, it takes the
// primary address in the next hop's subnet, or else the first one. Its choice among several IPv6 addresses is not predicted.
func masqueradeSource(own []netlink.Addr, nextHop netip.Addr) netip.Addr {
	var usable []netip.Addr
	for _, a := range own {
		ip, _ := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		secondary := ip.Is4() && a.Flags&unix.IFA_F_SECONDARY != 0
		if secondary || a.Scope != unix.RT_SCOPE_UNIVERSE {
			continue
		}
		if ip.Is4() && cmp.Or(a.Peer, a.IPNet).Contains(nextHop.AsSlice()) {
			return ip
		}
		usable = append(usable, ip)
	}
	if len(usable) > 1 && usable[0].Is6() {
		return netip.Addr{}
	}
	return cmp.Or(usable...)
}
