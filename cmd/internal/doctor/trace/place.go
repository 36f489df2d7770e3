package trace

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// Place is a network namespace of this host.
type Place struct {
	Name string // for steps, such as "container web"
	Path string // the namespace's file, or its name in `ip netns`; "" = the host's own

	ns      namespace
	inode   uint64
	devices map[int]*device
}

// namespace is an open network namespace.
type namespace interface {
	Do(func() error) error
	Close() error
}

// HostName is the Name of the host's own namespace.
const HostName = "this host"

// device is a network device at the start of the observation.
type device struct {
	place       *Place
	index       int
	name, kind  string
	up, carrier bool
	ethernet    bool
	xdp         bool
	mtu         int
	mac         addr.MAC
	addresses   []netip.Prefix
	bridge      *device        // the bridge of which it is a port; may be nil
	peer        *device        // the other end of a veth, if that is watched
	vxlan       *netlink.Vxlan // nil for other kinds

	peerIndex, peerNamespace int
}

func (p *Place) isHost() bool { return p.Path == "" }

func (p *Place) file() string {
	if p.isHost() {
		return "/proc/self/ns/net"
	} else if !strings.Contains(p.Path, "/") {
		return filepath.Join(netname.Dir, p.Path)
	}
	return p.Path
}

// command returns the command line that runs a command in the namespace.
func (p *Place) command(line string) string {
	if p.isHost() {
		return line
	}
	return "nsenter --net=" + printable.Shell(p.file()) + " " + line
}

// open enters the namespace and lists its devices.
func (p *Place) open() (err error) {
	p.ns, err = link.OpenNamespace(cmp.Or(p.Path, p.file()))
	if err != nil {
		return err
	}
	err = p.ns.Do(p.list)
	if err != nil {
		p.ns.Close()
	}
	return err
}

func (p *Place) list() error {
	var st unix.Stat_t
	if err := unix.Stat("/proc/thread-self/ns/net", &st); err != nil {
		return err
	}
	links, err := nldump.BestEffort(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list the devices of %s: %w", p.Name, err)
	}
	p.inode, p.devices = st.Ino, map[int]*device{}
	for _, l := range links {
		a := l.Attrs()
		d := &device{
			place:         p,
			index:         a.Index,
			name:          a.Name,
			kind:          l.Type(),
			up:            a.RawFlags&unix.IFF_UP != 0,
			carrier:       a.RawFlags&unix.IFF_LOWER_UP != 0,
			ethernet:      a.EncapType == "ether",
			xdp:           a.Xdp != nil && a.Xdp.Attached,
			mtu:           a.MTU,
			peerIndex:     a.ParentIndex,
			peerNamespace: a.NetNsID,
		}
		copy(d.mac[:], a.HardwareAddr)
		if a.RawFlags&unix.IFF_LOOPBACK != 0 {
			d.kind = "loopback"
		}
		d.vxlan, _ = l.(*netlink.Vxlan)
		p.devices[a.Index] = d
	}
	for _, l := range links {
		if master := p.devices[l.Attrs().MasterIndex]; master != nil && master.kind == "bridge" {
			p.devices[l.Attrs().Index].bridge = master
		}
	}
	addresses, err := nldump.BestEffort(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list the addresses of %s: %w", p.Name, err)
	}
	for _, a := range addresses {
		if bits, _ := a.Mask.Size(); p.devices[a.LinkIndex] != nil {
			p.devices[a.LinkIndex].addresses = append(p.devices[a.LinkIndex].addresses, netip.PrefixFrom(address(a.IP), bits))
		}
	}
	return nil
}

func address(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// sorted returns the devices by index.
func (p *Place) sorted() []*device {
	return slices.SortedFunc(maps.Values(p.devices), func(a, b *device) int { return a.index - b.index })
}

// owner returns the device that has an address, or nil.
func (p *Place) owner(a netip.Addr) *device {
	covers := func(own netip.Prefix) bool { return own.Addr() == a || own.Addr().IsLoopback() && own.Contains(a) }
	for _, d := range p.sorted() {
		if slices.ContainsFunc(d.addresses, covers) {
			return d
		}
	}
	return nil
}

// pairVeths connects the ends of the veths between places. Indexes repeat across namespaces, so the peer's namespace has to match too.
func pairVeths(places []*Place) {
	ends := map[[2]int][]*device{}
	for _, p := range places {
		for _, d := range p.devices {
			if d.kind == "veth" {
				ends[[2]int{d.index, d.peerIndex}] = append(ends[[2]int{d.index, d.peerIndex}], d)
			}
		}
	}
	for key, all := range ends {
		for _, d := range all {
			for _, other := range ends[[2]int{key[1], key[0]}] {
				if d.peer == nil && other != d && d.leadsTo(other.place) {
					d.peer, other.peer = other, d
				}
			}
		}
	}
}

// leadsTo reports whether the other end of a veth is in a place.
func (d *device) leadsTo(p *Place) bool {
	if d.peerNamespace < 0 { // both ends are in one namespace
		return p == d.place
	}
	return d.place.idOf(p) == d.peerNamespace
}

// idOf returns the number by which p knows another namespace, or -1.
func (p *Place) idOf(other *Place) int {
	var f *os.File
	id := -1
	if other.ns.Do(func() (err error) { f, err = os.Open("/proc/thread-self/ns/net"); return err }) != nil {
		return -1
	}
	defer f.Close()
	if p.ns.Do(func() (err error) { id, err = netlink.GetNetNsIdByFd(int(f.Fd())); return err }) != nil {
		return -1
	}
	return id
}
