package hostcheck

import (
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/vtep/link"
)

// site is a device behind which the host routes for containers.
type site struct {
	device  string // a trailing + stands for several, as in iptables
	example string // one of them
	mtu     int
	subnet  netip.Prefix
}

// sites returns the bridges of containers and Calico's veths, once for each address family.
func sites() (out []site) {
	devices, _ := netlink.LinkList()
	routes, _ := netlink.RouteList(nil, netlink.FAMILY_ALL)
	byIndex, physical := map[int]netlink.Link{}, map[int]bool{}
	for _, d := range devices {
		byIndex[d.Attrs().Index] = d
		if slices.Contains([]string{"device", "bond", "vlan"}, d.Type()) { // its bridge leads to a LAN
			physical[d.Attrs().MasterIndex] = true
		}
	}
	uplink, _ := link.Uplink()
	for _, r := range routes {
		d := byIndex[r.LinkIndex]
		subnet, err := netip.ParsePrefix(r.Dst.String())
		if d == nil || err != nil || r.Gw != nil || !subnet.Addr().IsGlobalUnicast() {
			continue
		}
		s := site{d.Attrs().Name, d.Attrs().Name, d.Attrs().MTU, subnet}
		if strings.HasPrefix(s.device, "cali") && d.Type() == "veth" {
			s.device = "cali+"
		} else if d.Type() != "bridge" || s.device == uplink || physical[r.LinkIndex] {
			continue
		}
		if i := slices.IndexFunc(out, func(o site) bool { return o.device == s.device && o.subnet.Addr().Is4() == subnet.Addr().Is4() }); i >= 0 {
			out[i].mtu = max(out[i].mtu, s.mtu)
		} else {
			out = append(out, s)
		}
	}
	return out
}

// egress returns the SYN of a container to the Internet. It is never sent.
func (s site) egress(uplink string) firewall.Packet {
	p := firewall.Packet{In: s.example, Out: uplink, Src: s.subnet.Addr(), Dst: netip.MustParseAddr("203.0.113.255"), Protocol: unix.IPPROTO_TCP, SrcPort: 49152, DstPort: 443}
	if !s.subnet.IsSingleIP() {
		p.Src = p.Src.Next().Next()
	}
	if p.Src.Is6() {
		p.Dst = netip.MustParseAddr("2001:db8:ffff::1")
	}
	return p
}

// bridged returns a SYN between two ports of a bridge.
func bridged(bridge string) firewall.Packet {
	return site{example: bridge, subnet: netip.MustParsePrefix("203.0.113.0/24")}.egress(bridge)
}

// namespaces returns the files of the mounted network namespaces, by the IDs that they have here.
func namespaces() map[int]string {
	out := map[int]string{}
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); len(f) > 4 && strings.HasPrefix(f[3], "net:[") {
			if file, err := os.Open(f[4]); err == nil {
				if id, err := netlink.GetNetNsIdByFd(int(file.Fd())); err == nil {
					out[id] = f[4]
				}
				file.Close()
			}
		}
	}
	return out
}
