package rules

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(host, tooWide)

// Headers in bytes.
const (
	tcpIPv4   = header.IPv4MinLen + header.TCPMinLen
	tcpIPv6   = header.IPv6Len + header.TCPMinLen
	vxlanIPv4 = header.IPv4MinLen + header.UDPLen + header.VXLANLen + header.EthernetLen
)

// limit is the MTU of a device, or of a path through it.
type limit struct {
	device string
	size   int
}

// oversize collects the devices that are too large for one limit.
type oversize struct {
	id                cause.ID // if the uplink is the limit
	unusedIngress     bool     // one of the devices belongs to that network
	devices, commands []string
	lasting           fix.Fix // what keeps the fix after a reboot
	swarm             bool    // `overlayctl docker protect` is the better fix
}

func (o *oversize) add(id cause.ID, device string, lasting fix.Fix, commands ...string) {
	o.id, o.commands = cmp.Or(o.id, id), append(o.commands, commands...)
	if !slices.Contains(o.devices, device) {
		o.devices = append(o.devices, device)
	}
	o.lasting = o.lasting.And(lasting)
}

// sizes compares the MTUs of container devices with those of the underlying devices and paths.
type sizes struct {
	*facts.Snapshot
	uplink limit
	named  *facts.Path // the narrowest path that the user has named; nil = none is narrower than its device
	narrow *facts.Path // the same among the paths to remote VTEPs too
	found  map[limit]*oversize

	protected int // the path MTU of `overlayctl docker protect`, or 0
}

// tooWide reports one finding for each uplink or path, with all devices that are too large for it.
func tooWide(snapshot *facts.Snapshot, r *report) {
	s := &sizes{Snapshot: snapshot, named: narrowest(snapshot.Paths), found: map[limit]*oversize{}}
	paths := slices.Clone(s.Paths)
	var probed map[netip.Addr]facts.Measured
	if s.Daemon != nil {
		probed = facts.Probed(s.Daemon.Paths)
		s.protected = s.Daemon.Protected
	}
	for _, a := range slices.SortedFunc(maps.Keys(s.Remotes), netip.Addr.Compare) {
		p := facts.Path{Name: a.String(), Address: a, Remote: *s.Remotes[a]}
		p.Carries = p.Carries.Or(probed[a])
		paths = append(paths, p)
	}
	s.narrow = narrowest(paths)
	s.uplink.device, s.uplink.size = s.Host.Uplink()
	if s.uplink.size == 0 && s.narrow != nil {
		s.uplink = limit{s.narrow.Route.Device, s.narrow.Route.MTU}
	} else if s.uplink.size == 0 && s.Daemon == nil {
		r.note("Left out: the MTU of bridges, because the host has no default route.")
	}
	s.tunnels()
	s.overlays(r)
	s.bridges()
	inSwarm := func(o *oversize) bool { return o.swarm }
	if s.protected > 0 && !slices.ContainsFunc(slices.Collect(maps.Values(s.found)), inSwarm) {
		r.note("`overlayctl docker protect` keeps Docker's networks within the path MTU of %d bytes.", s.protected)
	}
	if s.named != nil {
		s.under(limit{s.named.Route.Device, s.named.Carries.Size}, nil)
	}
	bySize := func(a, b limit) int { return cmp.Or(a.size-b.size, cmp.Compare(a.device, b.device)) }
	for _, l := range slices.SortedFunc(maps.Keys(s.found), bySize) {
		s.report(r, l, s.found[l])
	}
}

func narrowest(paths []facts.Path) (out *facts.Path) {
	for i := range paths {
		if p := &paths[i]; p.Carries.Size > 0 && p.Carries.Size < p.Route.MTU && (out == nil || p.Carries.Size < out.Carries.Size) {
			out = p
		}
	}
	return out
}

// under returns the limit for packets that leave by a device and may take a path, which may be nil.
func (s *sizes) under(l limit, p *facts.Path) (int, *oversize) {
	if p != nil && p.Route.Device == l.device {
		l.size = min(l.size, p.Carries.Size)
	}
	s.found[l] = cmp.Or(s.found[l], new(oversize))
	return l.size, s.found[l]
}

func (s *sizes) report(r *report, l limit, o *oversize) {
	id, a := o.id, args{"device": l.device, "size": l.size, "devices": printable.List(o.devices)}
	p := s.pathWith(l, o)
	if p != nil {
		a["host"], a["mtu"] = p.Name, p.Route.MTU
	}
	switch {
	case p == nil:
	case !p.Carries.Reported:
		id, o.lasting = cause.TooWideBlackHole, routeMTU(s.Snapshot, p.Address, &p.Remote, l.size).And(o.lasting)
	case len(o.devices) == 0:
		r.add(cause.PathNarrowNamed.With(a))
	default:
		id = cause.TooWidePath
	}
	if len(o.commands)+len(o.lasting.Commands) == 0 {
		return
	}
	userAsked := p != nil && p == s.named
	unused := o.unusedIngress && len(o.devices) == 1 && !userAsked
	f := r.add(id.With(a).With(args{
		"commands":    fix.Fix{Commands: o.commands}.And(fix.Fix{Commands: o.lasting.Commands}),
		"settings":    strings.Join(o.lasting.Notes, "; "),
		"protected":   o.swarm && s.protected > 0,
		"unprotected": o.swarm && s.protected == 0,
		"unused":      unused,
	}))
	if unused {
		f.Weight = api.WeightRisk
	}
}

// pathWith returns the path that sets a limit, or nil if a device does. A path that nobody has named matters only with devices.
func (s *sizes) pathWith(l limit, o *oversize) *facts.Path {
	sets := func(p *facts.Path) bool { return p != nil && l == limit{p.Route.Device, p.Carries.Size} }
	if sets(s.named) {
		return s.named
	}
	if sets(s.narrow) && len(o.devices) > 0 {
		return s.narrow
	}
	return nil
}

// routeMTU returns the fix that limits the host's own packets to an address.
func routeMTU(s *facts.Snapshot, to netip.Addr, r *facts.Remote, size int) fix.Fix {
	gateway := r.Hop
	if gateway == to {
		gateway = netip.Addr{}
	}
	return fix.Link{Name: r.Route.Device, Index: r.Route.Index}.RouteMTU(s.Files, to, gateway, size)
}

// tcpHeaders returns the bytes by which a packet exceeds its MSS.
func tcpHeaders(six bool) int {
	if six {
		return tcpIPv6
	}
	return tcpIPv4
}

// clamp lowers the MSS of connections that are forwarded from (-i) or to (-o) a device, so that their packets have at most size bytes.
func clamp(direction, device string, six bool, size int) fix.Extra {
	mss := size - tcpHeaders(six)
	return fix.Extra{Six: six, Table: "mangle", Chain: "FORWARD", Args: []string{
		direction, device, "-p", "tcp", "--tcp-flags", "SYN,RST", "SYN", "-j", "TCPMSS", "--set-mss", fmt.Sprint(mss),
	}}
}

// clamped reports whether a namespace limits a connection to packets of size bytes. route is the MTU of its route.
func clamped(n *facts.Namespace, p firewall.Packet, size, route int) bool {
	if n.Firewall == nil {
		return false
	}
	mss := n.Firewall.Through(p, firewall.Forward, firewall.Postrouting).MSS
	return mss == firewall.MSSOfRoute && route <= size || mss > 0 && mss+tcpHeaders(p.Dst.Is6()) <= size
}

// bridged returns a SYN between two ports of a bridge.
func bridged(bridge *facts.Link) firewall.Packet {
	return facts.Site{Example: bridge, Subnet: netip.MustParsePrefix("203.0.113.0/24")}.Egress(bridge.Name)
}

func (s *sizes) bridges() {
	size, o := s.under(s.uplink, s.named)
	daemonCanClamp := s.Daemon != nil && s.uplink.size <= size
	for _, b := range s.Host.Sites() {
		byDaemon := daemonCanClamp && slices.Contains(s.Daemon.Clamped, b.Device)
		if size == 0 || b.MTU <= size || byDaemon || clamped(&s.Host, b.Egress(s.uplink.device), size, s.uplink.size) {
			continue
		}
		in, out := clamp("-i", b.Device, b.Six(), size), clamp("-o", b.Device, b.Six(), size)
		lasting := setting(b.Device, size, keep(s.Snapshot, in).And(keep(s.Snapshot, out)))
		if pattern := strings.Replace(b.Device, "cali+", "cali*", 1); daemonCanClamp {
			lasting = advice("start overlayd with `--clamp-mss %s`, or set clamp_mss: [%s] in its configuration",
				printable.Shell(pattern), pattern)
		}
		o.add(cause.TooWideBridge, fmt.Sprintf("%s (MTU %d)", b.Device, b.MTU), lasting, in.Command(), out.Command())
	}
}

// setting returns the setting for the MTU of a device that a known program creates, or else other.
func setting(device string, size int, other fix.Fix) fix.Fix {
	switch {
	case device == "docker0":
		return advice(`set "mtu": %d in /etc/docker/daemon.json`, size)
	case strings.HasPrefix(device, "flannel"):
		return advice(`set "MTU": %d in the Backend of Flannel's net-conf.json`, size+vxlanIPv4)
	case strings.HasSuffix(device, ".calico"), device == "tunl0":
		return advice("set Calico's MTU to %d", size)
	}
	return other
}

// tunnels checks the VXLAN and IPIP devices of the host's namespace, as Flannel and Calico have them.
func (s *sizes) tunnels() {
	for i := range s.Host.Links {
		l := &s.Host.Links[i]
		if l.Overhead() == 0 || !l.Up {
			continue
		}
		size, o := s.under(s.underlayOf(l), s.narrow)
		if size == 0 || l.MTU <= l.Fits(size) {
			continue
		}
		// The MTU limits what this host sends, and the clamp what the others send to it. A bridge would drop larger frames.
		inner := l.Fits(size)
		rule := clamp("-o", l.Name, false, inner)
		commands := []string{fmt.Sprintf("ip link set %s mtu %d", printable.Shell(l.Name), inner), rule.Command()}
		lasting := fix.Link{Name: l.Name, Index: l.Index}.KeepMTU(s.Files, inner).And(keep(s.Snapshot, rule))
		if bridge := s.Host.Link(l.Master); bridge != nil && bridge.Kind == "bridge" {
			if clamped(&s.Host, bridged(bridge), inner, l.MTU) {
				continue
			}
			commands = s.bridgeCommands(&s.Host, bridge, inner)
			lasting = advice("run the commands at each boot and after each firewall reload")
		}
		what := fmt.Sprintf("%s (MTU %d plus %d of headers)", l.Name, l.MTU, l.Overhead())
		o.add(cause.TooWide, what, setting(l.Name, inner, lasting), commands...)
	}
}

// underlayOf returns the device by which a tunnel sends: the one that it is bound to, or else the uplink.
func (s *sizes) underlayOf(l *facts.Link) limit {
	if l.VXLAN == nil {
		return s.uplink
	}
	return s.limitOf(s.Host.Link(l.VXLAN.Lower))
}

// limitOf returns the limit of a device. nil stands for the uplink, whose route may have a lower MTU than the device.
func (s *sizes) limitOf(device *facts.Link) limit {
	if device == nil || device.Name == s.uplink.device {
		return s.uplink
	}
	return limit{device.Name, device.MTU}
}

// bridgeCommands clamps the connections between the ports of a bridge.
func (s *sizes) bridgeCommands(n *facts.Namespace, bridge *facts.Link, size int) (out []string) {
	if s.BridgeNetfilter == "" {
		out = append(out, "modprobe br_netfilter")
	}
	return append(out,
		inside(n)+"ip link set "+printable.Shell(bridge.Name)+" type bridge nf_call_iptables 1",
		inside(n)+clamp("-i", bridge.Name, false, size).Command())
}

// overlays checks the VXLAN devices of a Swarm. Each is a port of a bridge in a namespace of its own.
func (s *sizes) overlays(r *report) {
	size, o := s.under(s.dataPath(), s.narrow)
	byInode := s.ByInode()
	for _, n := range s.Inner {
		for _, l := range n.Tunnels() {
			bridge, inner := n.Link(l.Master), l.Fits(size)
			switch {
			case !l.VXLAN.Swarm, bridge == nil, size == 0, l.MTU <= inner:
			case n.Firewall == nil:
				r.note("Left out: the Swarm's overlay with VNI %d, whose MTU of %d is too large. Its namespace is not visible from here.",
					l.VXLAN.VNI, l.MTU)
			case !clamped(n, bridged(bridge), inner, l.MTU) && !limited(n.Attached(byInode), inner):
				o.swarm = true
				o.unusedIngress = o.unusedIngress || unusedIngress(s.Snapshot, n)
				o.add(cause.TooWide, fmt.Sprintf("the Swarm's overlay %s (MTU %d plus %d of headers)", n.Name, l.MTU, l.Overhead()),
					advice("recreate the overlay networks with --opt com.docker.network.driver.mtu=%d", size),
					s.bridgeCommands(n, bridge, inner)...)
			}
		}
	}
}

// dataPath returns the device by which a Swarm's overlays leave. With --data-path-addr that is not the uplink.
func (s *sizes) dataPath() limit {
	for _, n := range s.Inner {
		if n.SwarmTunnel() == nil {
			continue
		}
		for _, a := range n.Remotes(n.SwarmTunnel().Index) {
			if r := s.Remotes[a]; r != nil && r.NoRoute == "" {
				return s.limitOf(s.Host.Named(r.Route.Device))
			}
		}
	}
	return s.uplink
}

// limited reports whether the routes of the containers keep their packets within a size.
func limited(all []facts.Interface, size int) bool {
	exceeds := func(i facts.Interface) bool { return cmp.Or(i.Sends(), i.MTU) > size && !i.Container.Changing }
	return len(all) > 0 && !slices.ContainsFunc(all, exceeds)
}
