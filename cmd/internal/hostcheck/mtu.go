package hostcheck

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/vxlans"
	"github.com/overlayd/overlayd/vtep/link"
)

// Headers in bytes.
const (
	tcpIPv4   = header.IPv4MinLen + header.TCPMinLen
	tcpIPv6   = header.IPv6Len + header.TCPMinLen
	vxlanIPv4 = header.IPv4MinLen + header.UDPLen + header.VXLANLen + header.EthernetLen
)

// oversize collects the devices that are too large for one limit.
type oversize struct {
	check             string
	devices, commands []string
	settings          []string // settings that make the fix persistent
}

func (o *oversize) add(check, device, setting string, commands ...string) {
	o.check, o.commands = cmp.Or(o.check, check), append(o.commands, commands...)
	if !slices.Contains(o.devices, device) {
		o.devices = append(o.devices, device)
	}
	if !slices.Contains(o.settings, setting) {
		o.settings = append(o.settings, setting)
	}
}

// limit is the MTU of a device, or of a path through it.
type limit struct {
	device string
	size   int
}

// sizes compares the MTUs of container devices with those of the underlying devices and paths.
type sizes struct {
	*run
	narrow *path // nil = none is known
	uplink limit
	found  map[limit]*oversize
}

// under returns the limit for packets that leave by a device.
func (s *sizes) under(l limit) (int, *oversize) {
	if s.narrow != nil && s.narrow.Device == l.device {
		l.size = min(l.size, s.narrow.size)
	}
	s.found[l] = cmp.Or(s.found[l], new(oversize))
	return l.size, s.found[l]
}

// mtu reports one finding for each uplink or path, with all devices that are too large for it.
func (r *run) mtu(narrow *path) {
	s := &sizes{run: r, narrow: narrow, found: map[limit]*oversize{}}
	if s.uplink.device, s.uplink.size = link.Uplink(); s.uplink.size == 0 && narrow != nil {
		s.uplink = limit{narrow.Device, narrow.MTU}
	} else if s.uplink.size == 0 {
		r.note("Left out: the MTU of bridges, because the host has no default route.")
	}
	s.tunnels()
	s.overlays()
	s.bridges()
	if narrow != nil {
		s.under(limit{narrow.Device, narrow.size})
	}
	for _, l := range slices.SortedFunc(maps.Keys(s.found), func(a, b limit) int { return cmp.Or(a.size-b.size, cmp.Compare(a.device, b.device)) }) {
		s.report(l, s.found[l])
	}
}

func (s *sizes) report(l limit, o *oversize) {
	weight, check, problem := api.WeightRisk, o.check, fmt.Sprintf("the uplink %s carries packets of %d bytes", l.device, l.size)
	if p := s.narrow; p != nil && l == (limit{p.Device, p.size}) {
		check, problem = "path_narrow", fmt.Sprintf("the path to %s carries packets of %d bytes, of the %d that %s sends", p.Name, p.size, p.MTU, p.Device)
		if !p.reported {
			weight, check, problem = api.WeightLoss, "icmp_filtered", problem+", and no router says so"
			o.commands = append(o.commands, routeCommand(p))
			o.settings = append(o.settings, "add the route to the host's network configuration")
		} else if len(o.devices) == 0 {
			s.add(api.WeightNotice, check, problem, "a router reports larger packets, so senders adapt", "")
		}
	}
	if len(o.commands) == 0 {
		return
	}
	if len(o.devices) > 0 {
		problem += "; that is too little for " + diagnosis.List(o.devices)
	}
	s.add(weight, check, problem, "small requests work, and large transfers hang wherever ICMP or fragments are filtered",
		fmt.Sprintf("run `%s`. That cures new TCP connections, and interrupts nothing. Run doctor on the other hosts too. To make it last, %s",
			strings.Join(o.commands, "; "), strings.Join(o.settings, "; ")))
}

// routeCommand sets the MTU for the host's own connections.
func routeCommand(p *path) string {
	via := ""
	if routes, _ := netlink.RouteGet(p.At.Addr().AsSlice()); len(routes) > 0 && routes[0].Gw != nil {
		via = " via " + routes[0].Gw.String()
	}
	return fmt.Sprintf("ip route replace %v%s dev %s mtu %d", p.At.Addr(), via, printable.Shell(p.Device), p.size)
}

// clampCommand lowers the MSS of forwarded connections, so that their packets have at most size bytes.
func clampCommand(match string, six bool, size int) string {
	tool, headers := "iptables", tcpIPv4
	if six {
		tool, headers = "ip6tables", tcpIPv6
	}
	return fmt.Sprintf("%s -t mangle -I FORWARD %s-p tcp --tcp-flags SYN,RST SYN -j TCPMSS --set-mss %d", tool, match, size-headers)
}

// clamped reports whether rules limit a connection to packets of size bytes. route is the MTU of its route.
func clamped(rules *firewall.Ruleset, p firewall.Packet, size, route int) bool {
	mss := rules.Through(p, firewall.Forward, firewall.Postrouting).MSS
	return mss == firewall.MSSOfRoute && route <= size || mss > 0 && mss+ipLen(p.Dst)+header.TCPMinLen <= size
}

func (s *sizes) bridges() {
	size, o := s.under(s.uplink)
	for _, b := range sites() {
		if size == 0 || b.mtu <= size || clamped(s.rules, b.egress(s.uplink.device), size, s.uplink.size) {
			continue
		}
		name, six := printable.Shell(b.device), b.subnet.Addr().Is6()
		o.add("bridge_wide", fmt.Sprintf("%s (MTU %d)", b.device, b.mtu), setting(b.device, size), clampCommand("-i "+name+" ", six, size), clampCommand("-o "+name+" ", six, size))
	}
}

// setting returns advice on how to set a device's MTU persistently.
func setting(device string, size int) string {
	switch {
	case device == "docker0":
		return fmt.Sprintf(`set "mtu": %d in /etc/docker/daemon.json`, size)
	case strings.HasPrefix(device, "flannel"):
		return fmt.Sprintf(`set "MTU": %d in the Backend of Flannel's net-conf.json`, size+vxlanIPv4)
	case strings.HasSuffix(device, ".calico"), device == "tunl0":
		return fmt.Sprintf("set Calico's MTU to %d", size)
	}
	return "run the commands at each boot"
}

// tunnels checks the VXLAN and IPIP devices of the host's namespace, as Flannel and Calico have them.
func (s *sizes) tunnels() {
	devices, _ := netlink.LinkList()
	for _, d := range devices {
		a, lower, overhead := d.Attrs(), s.uplink, header.IPv4MinLen
		if v, ok := d.(*netlink.Vxlan); ok && !v.FlowBased {
			if overhead = vxlanIPv4; len(v.SrcAddr) > 0 && v.SrcAddr.To4() == nil || len(v.Group) > 0 && v.Group.To4() == nil {
				overhead += header.IPv6Len - header.IPv4MinLen
			}
			if parent, err := netlink.LinkByIndex(v.VtepDevIndex); err == nil && parent.Attrs().Name != lower.device {
				lower = limit{parent.Attrs().Name, parent.Attrs().MTU}
			}
		} else if d.Type() != "ipip" {
			continue
		}
		size, o := s.under(lower)
		if size == 0 || a.MTU+overhead <= size || a.Flags&net.FlagUp == 0 || strings.HasPrefix(a.Name, vxlans.OwnPrefix) || strings.HasPrefix(a.Alias, vxlans.OwnPrefix) {
			continue
		}
		// The MTU limits what this host sends, and the clamp what the others send to it. A bridge would drop larger frames.
		name, inner := printable.Shell(a.Name), size-overhead
		commands := []string{fmt.Sprintf("ip link set %s mtu %d", name, inner), clampCommand("-o "+name+" ", false, inner)}
		if bridge := link.BridgeOf(a.Name); bridge != "" {
			if clamped(s.rules, bridged(bridge), inner, a.MTU) {
				continue
			}
			commands = bridgeCommands("", bridge, inner)
		}
		o.add("tunnel_wide", fmt.Sprintf("%s (MTU %d plus %d of headers)", a.Name, a.MTU, overhead), setting(a.Name, inner), commands...)
	}
}

// bridgeCommands clamps the connections between the ports of a bridge. enter is the prefix for its namespace.
func bridgeCommands(enter, bridge string, size int) (out []string) {
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		out = append(out, "modprobe br_netfilter")
	}
	name := printable.Shell(bridge)
	return append(out, enter+"ip link set "+name+" type bridge nf_call_iptables 1", enter+clampCommand("-i "+name+" ", false, size))
}

// overlays checks the VXLAN devices of a Swarm. Each is a port of the bridge br0 in a namespace of its own.
func (s *sizes) overlays() {
	const bridge = "br0"
	devices, _ := vxlans.List()
	size, o := s.under(s.uplink)
	paths := sync.OnceValue(namespaces)
	for _, d := range devices {
		if d.Owner != vxlans.Swarm || !d.Elsewhere || size == 0 || d.MTU+vxlanIPv4 <= size {
			continue
		}
		file, inner, fixed := paths()[d.Namespace], size-vxlanIPv4, false
		ns, err := link.OpenNamespace(file)
		if err == nil {
			err = errors.Join(ns.Do(func() error {
				rules, err := firewall.Read(nil)
				fixed = err == nil && clamped(rules, bridged(bridge), inner, d.MTU)
				return err
			}), ns.Close())
		}
		if err != nil {
			s.note("Left out: the Swarm's overlay with VNI %d, whose MTU of %d is too large. Its namespace is not visible from here.", d.VNI, d.MTU)
		} else if !fixed {
			o.add("tunnel_wide", fmt.Sprintf("the Swarm's overlay with VNI %d (MTU %d plus %d of headers)", d.VNI, d.MTU, vxlanIPv4),
				fmt.Sprintf("recreate the overlay networks with --opt com.docker.network.driver.mtu=%d", size),
				bridgeCommands("nsenter --net="+printable.Shell(file)+" ", bridge, inner)...)
		}
	}
}
