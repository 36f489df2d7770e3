package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	firewalls "github.com/overlayd/overlayd/internal/netfilter/forward"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/internal/attachment"
	"github.com/overlayd/overlayd/vtep/link"
)

// hostNetNS is the network namespace of this process.
const hostNetNS = "/proc/thread-self/ns/net"

// Passage is the predicted handling of a packet that this host receives or routes. Fields after the first obstacle are
// empty.
type Passage struct {
	Dropped   bool               // by a rule of overlayd
	Rule      string             // the purpose of that rule
	Reason    forward.DropReason // under which it is counted; NotDropped if it is not
	Led       netip.AddrPort     // its destination after DNAT; invalid without
	Way       link.Way           // its route; Way.Here means local delivery
	NoWay     error
	Own       bool     // it is masqueraded as Way.Src
	Listens   bool     // with Way.Here: a socket accepts it
	Obstacles []string // foreign firewall rules that drop such packets, each with a fix
	Stack     Stack
	Endpoint  string // ID of an attachment whose container has the address Led on another program's bridge
}

// Pass predicts how this host handles a packet that arrives on device. "" means the device of the reverse route, or no
// device for a locally generated packet.
func (h *Host) Pass(device string, p FiveTuple) (*Passage, error) {
	ns, err := link.OpenNamespace(hostNetNS)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	if device == "" {
		back, err := ns.WayTo(netip.Addr{}, p.Src)
		if err != nil {
			return nil, err
		} else if !back.Here {
			device = back.Device
		}
	}
	rules, err := firewall.Read(firewall.Filtering)
	if err != nil {
		return nil, err
	}
	out, q, there, back := new(Passage), p.between(device, ""), inbound, outbound
	out.Way, out.NoWay = ns.WayTo(netip.Addr{}, p.Dst)
	q.ToLocal = out.Way.Here
	if device == "" {
		q.Out, there, back = out.Way.Device, outbound, inbound
	}
	if r := rules.Through(q, there[0]); len(r.Targets) > 0 { // DNAT comes before the route
		out.Led, out.Stack.DNAT = r.Targets[0], rules.DNATRule(q)
		out.Way, out.NoWay = ns.WayTo(netip.Addr{}, out.Led.Addr())
	}
	if !out.Way.Here {
		q.Out, q.Masquerade = out.Way.Device, out.Way.Src
		if device != "" {
			there, back, out.NoWay = forwarded, forwarded, cmp.Or(out.NoWay, forwards(p.Dst, device, q.Out))
		}
	}
	out.Stack.Handshake = rules.Connect(q, there, back)
	out.Own, out.Listens = out.Stack.Request.SNAT != nil, out.Way.Here && out.Stack.listens()
	if out.Led.IsValid() && !out.Way.Here && !strings.HasPrefix(out.Way.Device, ruleset.DevicePrefix) {
		out.Endpoint = h.find(func(a attachment.Attached) bool {
			inside, err := link.OpenNamespace(a.NetNS)
			if err != nil {
				return false
			}
			defer inside.Close()
			return deviceWith(inside, out.Led.Addr()) != ""
		})
	}
	return out, out.blame(q)
}

// blame attributes a drop to overlayd or to another firewall. q is the request.
func (p *Passage) blame(q firewall.Packet) (err error) {
	gateway, container := q.In, q.Src
	if !strings.HasPrefix(gateway, ruleset.DevicePrefix) {
		gateway, container = q.Out, cmp.Or(p.Led.Addr(), q.Dst)
	}
	switch r := p.Stack.Request.Or(p.Stack.Reply); {
	case !r.Dropped:
	case strings.HasPrefix(r.Rule.Base.Table.Name, "overlayd-"):
		p.Dropped, p.Rule = p.Stack.Request.Dropped, r.Rule.Comment
		for reason := range forward.NumReasons {
			if strings.HasSuffix(r.Rule.Counter, "_"+reason.String()) {
				p.Reason = reason
			}
		}
	case !strings.HasPrefix(gateway, ruleset.DevicePrefix) || r.Rule.Base.Hook != firewall.Forward:
	case p.Led.IsValid() && strings.HasPrefix(q.Out, ruleset.DevicePrefix):
		allow := fix.At(r.Rule).Allow(fix.Host(),
			fix.Rule{In: firewalls.AnyGateway, State: fix.DNAT},
			fix.Rule{Out: firewalls.AnyGateway, State: fix.DNAT})
		protocol := map[byte]string{unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp"}[q.Protocol]
		if len(allow.Commands) == 0 && protocol != "" { // firewalld cannot match DNAT
			byDestination := fix.Rule{Dst: fix.Hosts([]netip.Addr{p.Led.Addr()}), Protocol: protocol, Port: p.Led.Port(), Via: q.In}
			allow = fix.At(r.Rule).Allow(fix.Host(), byDestination)
		}
		p.Obstacles = []string{fmt.Sprint("the firewall drops traffic to published ports of containers: ", allow)}
	default:
		subnets := []netip.Prefix{netip.PrefixFrom(container, container.BitLen())}
		p.Obstacles, err = firewalls.GatewayObstacles(firewalls.Gateway{Device: gateway, Subnets: subnets})
	}
	return err
}

// forwardingOff is the error for a device from which the host does not route.
type forwardingOff struct{ device, key string }

func (e forwardingOff) Error() string {
	return fmt.Sprintf("IP forwarding is off for %s (sysctl %s)", e.device, e.key)
}

// Forwarding returns the device, and the sysctl that turns it on.
func (e forwardingOff) Forwarding() (device, key string) { return e.device, e.key }

// forwards fails if the host does not route IPv4 from one of the devices, or if one is down.
func forwards(to netip.Addr, devices ...string) error {
	for _, name := range devices {
		if to.Is4() && sysctl.Get("net/ipv4/conf/"+name+"/forwarding") == "0" {
			key := "net.ipv4.ip_forward"
			if sysctl.Get("net/ipv4/ip_forward") != "0" {
				key = "net/ipv4/conf/" + name + "/forwarding"
			}
			return forwardingOff{name, key}
		} else if d, err := netlink.LinkByName(name); err == nil && d.Attrs().RawFlags&unix.IFF_LOWER_UP == 0 {
			return fmt.Errorf("the device %s is down", name)
		}
	}
	return nil
}
