package trace

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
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
	netdev.Device // the loopback device has the Kind "loopback"

	place    *Place
	ethernet bool
	mac      addr.MAC // MAC in the form that frames have
	bridge   *device  // the bridge of which it is a port; may be nil
	peer     *device  // the other end of a veth, if that is watched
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

// in reads the kernel in the namespace. It does nothing if that is gone.
func (p *Place) in(read func()) {
	_ = p.ns.Do(func() error { read(); return nil })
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
	if err := unix.Stat(osthread.NetworkPath, &st); err != nil {
		return err
	}
	links, err := netdev.List()
	if nldump.IgnoreInterrupted(err) != nil {
		return fmt.Errorf("list the devices of %s: %w", p.Name, err)
	}
	if err := netdev.ReadAddresses(links); nldump.IgnoreInterrupted(err) != nil {
		return fmt.Errorf("list the addresses of %s: %w", p.Name, err)
	}
	p.inode, p.devices = st.Ino, map[int]*device{}
	for _, l := range links {
		d := &device{Device: l, place: p, ethernet: l.LinkType == "ether"}
		copy(d.mac[:], l.MAC)
		if l.Loopback {
			d.Kind = "loopback"
		}
		p.devices[l.Index] = d
	}
	for _, d := range p.devices {
		if master := p.devices[d.Master]; master != nil && master.Kind == "bridge" {
			d.bridge = master
		}
	}
	return nil
}

// sorted returns the devices by index.
func (p *Place) sorted() []*device {
	return slices.SortedFunc(maps.Values(p.devices), func(a, b *device) int { return a.Index - b.Index })
}

// owner returns the device that has an address, or nil.
func (p *Place) owner(a netip.Addr) *device {
	covers := func(own netip.Prefix) bool { return own.Addr() == a || own.Addr().IsLoopback() && own.Contains(a) }
	for _, d := range p.sorted() {
		if slices.ContainsFunc(d.Addresses, covers) {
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
			if d.Kind == "veth" {
				ends[[2]int{d.Index, d.LinkIndex}] = append(ends[[2]int{d.Index, d.LinkIndex}], d)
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
	if d.LinkNamespace < 0 { // both ends are in one namespace
		return p == d.place
	}
	return d.place.idOf(p) == d.LinkNamespace
}

// idOf returns the number by which p knows another namespace, or -1.
func (p *Place) idOf(other *Place) int {
	var f *os.File
	id := -1
	if other.ns.Do(func() (err error) { f, err = os.Open(osthread.NetworkPath); return err }) != nil {
		return -1
	}
	defer f.Close()
	if p.ns.Do(func() (err error) { id, err = netlink.GetNetNsIdByFd(int(f.Fd())); return err }) != nil {
		return -1
	}
	return id
}
