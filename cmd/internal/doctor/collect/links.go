package collect

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// here stands for the ID of the caller's own namespace.
const here = nsfile.NoID

// device is a link with the ID that the namespace of its peer or of its socket has for the caller.
type device struct {
	facts.Link
	linked int
}

// devices lists the links of the namespace with an ID, by index. The kernel gives IDs to the namespaces of their peers.
func devices(id int) ([]device, error) {
	const skipStats = 1 << 3 // RTEXT_FILTER_SKIP_STATS
	messages, err := nldump.BestEffort(func() ([][]byte, error) {
		req := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_DUMP)
		req.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
		req.AddData(nl.NewRtAttr(unix.IFLA_EXT_MASK, nl.Uint32Attr(skipStats)))
		if id != here {
			req.AddData(nl.NewRtAttr(unix.IFLA_TARGET_NETNSID, nl.Uint32Attr(uint32(id))))
		}
		return req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	})
	var out []device
	for _, m := range messages {
		if l, err := netlink.LinkDeserialize(nil, m); err == nil {
			out = append(out, newDevice(l, m[unix.SizeofIfInfomsg:]))
		}
	}
	slices.SortFunc(out, func(a, b device) int { return a.Index - b.Index })
	return out, err
}

// newDevice takes from raw the attributes that package netlink does not decode.
func newDevice(l netlink.Link, raw nft.Attrs) device {
	const inetConf, portForwarding = 1, 3 // IFLA_INET_CONF, BR_STATE_FORWARDING
	a := l.Attrs()
	d := device{linked: a.NetNsID, Link: facts.Link{
		Index: a.Index, Name: a.Name, Kind: l.Type(), MAC: a.HardwareAddr.String(), MTU: a.MTU, Master: a.MasterIndex,
		Up: a.RawFlags&unix.IFF_UP != 0, Carrier: a.RawFlags&unix.IFF_LOWER_UP != 0,
	}}
	// Forwarding is the first setting in both families.
	forwards := func(conf []byte) bool { return len(conf) >= 4 && binary.NativeEndian.Uint32(conf) != 0 }
	families := raw.Get(unix.IFLA_AF_SPEC)
	d.Forwards4 = forwards(families.Get(unix.AF_INET).Get(inetConf))
	d.Forwards6 = forwards(families.Get(unix.AF_INET6).Get(unix.IFLA_INET6_CONF))
	const acceptRAAt = 3 * 4 // DEVCONF_ACCEPT_RA
	if conf := families.Get(unix.AF_INET6).Get(unix.IFLA_INET6_CONF); len(conf) >= acceptRAAt+4 {
		d.AcceptRA = int(binary.NativeEndian.Uint32(conf[acceptRAAt:]))
	}
	if info := raw.Get(unix.IFLA_LINKINFO); info.Get(unix.IFLA_INFO_SLAVE_KIND).Text() == "bridge" {
		d.Blocked = info.Get(unix.IFLA_INFO_SLAVE_DATA).Get(unix.IFLA_BRPORT_STATE).Number() != portForwarding
	}
	switch v := l.(type) {
	case *netlink.Veth:
		d.Peer.Index = a.ParentIndex
	case *netlink.Vxlan:
		local, group := address(v.SrcAddr), address(v.Group)
		d.VXLAN = &facts.VXLAN{
			VNI:      uint32(v.VxlanId),
			Port:     uint16(v.Port),
			Local:    local,
			Six:      cmp.Or(local, group).Is6(),
			Lower:    v.VtepDevIndex,
			Learning: v.Learning,
			External: v.FlowBased,
			Own:      strings.HasPrefix(a.Name, vxlans.OwnPrefix) || strings.HasPrefix(a.Alias, vxlans.OwnPrefix),
		}
	}
	return d
}

func address(ip []byte) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

func readShapers(host *facts.Namespace) {
	qdiscs, _ := nldump.Qdiscs(nil) // an error counts as none
	for _, q := range qdiscs {
		l, s := host.Link(q.Attrs().LinkIndex), q.Attrs().Statistics
		isShaper := q.Type() == "netem" || q.Type() == "tbf"
		hasDrops := s != nil && s.Queue != nil && s.Queue.Drops > 0
		if l != nil && isShaper && hasDrops {
			l.Shaper = facts.Shaper{Kind: q.Type(), Drops: s.Queue.Drops}
		}
	}
}
