package evidence

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/procfile"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// One run of doctor looks up so many routes and processes at most. A process costs a search of /proc.
const maxLookups, maxProcesses = 512, 8

// loopback is the index of lo in every namespace.
const loopback = 1

// settings are the sysctls that the rules name. A container lacks those of the whole machine.
var settings = []string{
	"net.core.somaxconn", "net.core.rmem_default", "net.core.rmem_max", "net.core.wmem_default", "net.core.netdev_max_backlog",
	"net.ipv4.tcp_max_syn_backlog", "net.ipv4.tcp_syncookies", "net.ipv4.tcp_mem", "net.ipv4.udp_mem", "net.ipv4.tcp_tw_reuse",
	"net.ipv4.ip_local_port_range", "net.ipv4.ipfrag_high_thresh", "net.ipv6.ip6frag_high_thresh", "net.ipv4.ip_forward",
}

// inspector adds the present state of the calling thread's namespace to its losses.
type inspector struct {
	lookups int
	owners  []owner
	rejects []netlink.Route // the namespace's routes that discard packets; nil = not read
}

// owner is where the name of a socket's process belongs.
type owner struct {
	inode uint32
	name  *string
}

// inspect returns false if the namespace has nothing to report. timeouts says that its TCP has ever had one.
func (in *inspector) inspect(l *facts.Losses, timeouts bool) bool {
	in.rejects = nil
	in.connections(l, timeouts)
	if len(l.Rises)+len(l.Drops)+len(l.Stalls)+len(l.Ports) == 0 {
		return false
	}
	rose := func(prefix string) bool {
		return slices.ContainsFunc(l.Rises, func(r facts.Rise) bool { return strings.HasPrefix(r.Name, prefix) })
	}
	l.Sockets = dropping(rose("TcpExtListen"), rose("Udp"))
	for i := range l.Sockets {
		if s := &l.Sockets[i]; slices.ContainsFunc(l.Rises, func(r facts.Rise) bool { return r.Socket == s.Inode }) {
			in.owners = append(in.owners, owner{s.Inode, &s.Process})
		}
	}
	l.Settings = map[string]string{}
	for _, name := range settings {
		if value := readSetting(name); value != "" {
			l.Settings[name] = value
		}
	}
	in.addRoutesAndFilters(l)
	return true
}

// addRoutesAndFilters lists the filters of the devices at which one may have dropped packets. It looks up the routes of the other
// drops, except the firewall's.
func (in *inspector) addRoutesAndFilters(l *facts.Losses) {
	var devices []int
	for _, r := range l.Rises {
		if r.Name == facts.QueueDrops {
			devices = append(devices, r.Device)
		}
	}
	for i := range l.Drops {
		switch d := &l.Drops[i]; {
		case strings.HasPrefix(d.Reason, "TC_"), d.Reason == "XDP", strings.HasPrefix(d.Function, "veth_"):
			devices = append(devices, d.Device)
		case d.Reason != "NETFILTER_DROP" && d.Destination.IsValid():
			d.Way, d.Back = in.way(d.Source, d.Destination, d.Ingress), in.way(netip.Addr{}, d.Source, 0)
			if d.Route > loopback && d.Way != nil && d.Way.Error != "" { // it was routed, and NAT has changed its source since
				d.Way = in.way(netip.Addr{}, d.Destination, 0)
			}
		}
	}
	slices.Sort(devices)
	for _, index := range slices.Compact(devices) {
		l.Filters = append(l.Filters, filters(index)...)
	}
}

func readSetting(name string) string {
	return strings.Join(strings.Fields(sysctl.Get(strings.ReplaceAll(name, ".", "/"))), " ")
}

// connections lists the sockets only if there can be a result, because the kernel walks those of the whole machine for that.
func (in *inspector) connections(l *facts.Losses, timeouts bool) {
	var first, last uint16
	if _, err := fmt.Sscan(readSetting("net.ipv4.ip_local_port_range"), &first, &last); err != nil {
		return
	}
	tcp, waiting, udp := socketCounts(procfile.Read(procNet+"sockstat") + procfile.Read(procNet+"sockstat6"))
	many := (int(last-first) + 1) / 2
	var all []socket
	collect := func(s socket) { all = append(all, s) }
	if tcp+waiting >= many {
		sockets(unix.IPPROTO_TCP, allStates, collect)
	} else if timeouts && tcp > 0 {
		sockets(unix.IPPROTO_TCP, allStates&^(1<<unix.BPF_TCP_TIME_WAIT), collect)
	}
	found := stalls(all)
	l.Stalls = make([]facts.Stall, len(found))
	for i, s := range found {
		s.Way = in.way(s.socket.Local.Addr(), s.Remote, 0)
		l.Stalls[i] = s.Stall
		in.owners = append(in.owners, owner{s.socket.Inode, &l.Stalls[i].Process})
	}
	l.HalfOpen = halfOpen(all)
	for i, h := range l.HalfOpen {
		l.HalfOpen[i].Way = in.way(h.Local.Addr(), h.Remote, 0)
	}
	if udp >= many {
		sockets(unix.IPPROTO_UDP, allStates, collect)
	}
	uses := crowded(all, first, last)
	l.Ports = make([]facts.PortUse, len(uses))
	for i, u := range uses {
		l.Ports[i] = u.PortUse
		in.owners = append(in.owners, owner{u.inode, &l.Ports[i].Process})
	}
}

// socketCounts reads lines such as "TCP: inuse 5 orphan 0 tw 2".
func socketCounts(sockstat string) (tcp, timeWait, udp int) {
	for line := range strings.Lines(sockstat) {
		var protocol string
		var open, orphans, waiting int
		_, _ = fmt.Sscanf(line, "%s inuse %d orphan %d tw %d", &protocol, &open, &orphans, &waiting) // most lines end earlier
		switch protocol {
		case "TCP:", "TCP6:":
			tcp, timeWait = tcp+open, timeWait+waiting
		case "UDP:", "UDP6:":
			udp += open
		}
	}
	return tcp, timeWait, udp
}

// way looks up the route of a packet that arrived on a device, or that is sent here if ingress is 0.
func (in *inspector) way(from, to netip.Addr, ingress int) *facts.RouteLookup {
	in.lookups++
	if in.lookups > maxLookups {
		return nil
	}
	if ingress == loopback {
		ingress = 0
	}
	r, err := route.Get(route.Query{Src: from, Dst: to, In: ingress})
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return in.rejected(to, errno)
	}
	if err != nil {
		return nil
	}
	return &facts.RouteLookup{Local: r.Type == unix.RTN_LOCAL, Device: r.Index, Gateway: r.Gateway.Unmap()}
}

// rejected adds the most specific route that fails in this way. The kernel's answer does not name it.
func (in *inspector) rejected(to netip.Addr, errno unix.Errno) *facts.RouteLookup {
	kinds := map[int]struct {
		name  string
		errno unix.Errno
	}{
		unix.RTN_BLACKHOLE:   {"blackhole", unix.EINVAL},
		unix.RTN_UNREACHABLE: {"unreachable", unix.EHOSTUNREACH},
		unix.RTN_PROHIBIT:    {"prohibit", unix.EACCES},
	}
	if in.rejects == nil {
		// If the dump fails, no route is named.
		in.rejects, _ = nldump.Retry(func() ([]netlink.Route, error) {
			found := []netlink.Route{}
			err := netlink.RouteListFilteredIter(netlink.FAMILY_ALL, &netlink.Route{}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
				if kinds[r.Type].name != "" {
					found = append(found, r)
				}
				return true
			})
			return found, err
		})
	}
	way, bits := &facts.RouteLookup{Error: unix.ErrnoName(errno)}, -1
	for _, r := range in.rejects {
		if dst := route.Destination(&r); kinds[r.Type].errno == errno && dst.Contains(to) && dst.Bits() > bits {
			way.Reject, way.Protocol, bits = fmt.Sprint(kinds[r.Type].name, " ", dst), int(r.Protocol), dst.Bits()
			if r.Table != unix.RT_TABLE_MAIN {
				way.Reject += fmt.Sprint(" table ", r.Table)
			}
		}
	}
	return way
}

// filters lists what can drop packets at a device. It leaves out what the kernel or the privileges do not allow to list.
func filters(index int) (out []facts.Filter) {
	device, err := netlink.LinkByIndex(index)
	if err != nil {
		return nil
	}
	if xdp := device.Attrs().Xdp; xdp != nil && xdp.Attached {
		out = append(out, facts.Filter{Device: index, Hook: "xdp", Kind: "xdp", Name: programName(ebpf.ProgramID(xdp.ProgId))})
	}
	for _, hook := range []struct {
		name   string
		parent uint32
		tcx    ebpf.AttachType
	}{{"ingress", netlink.HANDLE_MIN_INGRESS, ebpf.AttachTCXIngress}, {"egress", netlink.HANDLE_MIN_EGRESS, ebpf.AttachTCXEgress}} {
		if attached, err := link.QueryPrograms(link.QueryOptions{Target: index, Attach: hook.tcx}); err == nil {
			for _, p := range attached.Programs {
				out = append(out, facts.Filter{Device: index, Hook: hook.name, Kind: "tcx", Name: programName(p.ID)})
			}
		}
		classic, _ := nldump.Filters(device, hook.parent)
		for _, f := range classic {
			found := facts.Filter{Device: index, Hook: hook.name, Kind: f.Type()}
			if program, ok := f.(*netlink.BpfFilter); ok {
				found.Name = program.Name
			}
			if !slices.Contains(out, found) {
				out = append(out, found)
			}
		}
	}
	return out
}

func programName(id ebpf.ProgramID) string {
	if p, err := ebpf.NewProgramFromID(id); err == nil {
		defer p.Close()
		if info, err := p.Info(); err == nil {
			return info.Name
		}
	}
	return ""
}

// nameOwners names the processes of the first sockets.
func (in *inspector) nameOwners() {
	owners := slices.DeleteFunc(in.owners, func(o owner) bool { return o.inode == 0 })
	for _, o := range owners[:min(len(owners), maxProcesses)] {
		want := fmt.Sprintf("socket:[%d]", o.inode)
		near, far := holders.File(func(pid, fd string) bool {
			path, _ := os.Readlink(filepath.Join("/proc", pid, "fd", fd))
			return path == want
		})
		if names := append(near, far...); len(names) > 0 {
			*o.name = names[0]
		}
	}
}
