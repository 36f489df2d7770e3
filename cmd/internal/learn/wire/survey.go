package wire

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// path describes a datagram's path through the running lab. page.js has the same types.
type path struct {
	Sender   end     `json:"sender"`
	Router   *middle `json:"router"`   // nil if the hosts share one link
	Receiver *end    `json:"receiver"` // nil if no host has the destination address
}

// The kinds of VTEP.
const (
	kernelVTEP   = "kernel"
	overlaydVTEP = "overlayd"
	programVTEP  = "program" // any other, such as the student's
)

// end is a host at one end of a path. Sizes are those of IP packets.
type end struct {
	Host      string `json:"host"`
	Inner     device `json:"inner"` // the interface with the frame's MAC; without a name if there is none
	VTEP      string `json:"vtep"`
	Bridged   bool   `json:"bridged"`   // the kernel's VTEP is a port of a bridge
	PathMTU   int    `json:"pathMTU"`   // overlayd's path MTU, or 0
	UplinkMTU int    `json:"uplinkMTU"` // of the device
	RouteMTU  int    `json:"routeMTU"`  // the sender's route MTU, including ICMP updates
}

type device struct {
	Place string `json:"place"` // a host or a container
	Name  string `json:"name"`
	MTU   int    `json:"mtu"`
}

// middle is the router namespace.
type middle struct {
	Switches       bool `json:"switches"`  // it bridges this datagram and does not route it
	Netfilter      bool `json:"netfilter"` // its bridge passes IP through netfilter, which fragments as a router does
	InMTU          int  `json:"inMTU"`
	MTU            int  `json:"mtu"` // of the route, or of the outgoing link
	DropsICMP      bool `json:"dropsICMP"`
	DropsFragments bool `json:"dropsFragments"`

	forwarded []byte // the frame as it would leave
}

// survey looks up the path of a datagram that a host has sent.
func survey(ctx context.Context, lab *testbed.Lab, d dissected) (path, error) {
	outer, _ := d.ip(false)
	sender, err := lab.Find(d.first().Place)
	if err != nil {
		return path{}, err
	}
	var p path
	p.Sender, err = surveyEnd(lab, sender, d.Packet, "source MAC")
	if err != nil {
		return path{}, err
	}
	if err := sender.Do(func() error {
		p.Sender.RouteMTU = min(routeMTU(outer.destination), p.Sender.UplinkMTU)
		return nil
	}); err != nil {
		return path{}, err
	}
	if p.Sender.VTEP == overlaydVTEP {
		p.Sender.PathMTU = overlaydPathMTU(ctx, sender, outer.destination)
	}
	receiver := findReceiver(lab, d)
	if receiver != nil {
		e, err := surveyEnd(lab, receiver, d.Packet, "destination MAC")
		if err != nil {
			return path{}, err
		}
		p.Receiver = &e
	}
	if lab.Router() != nil {
		p.Router, err = surveyRouter(lab, d, sender, receiver)
	}
	return p, err
}

// findReceiver returns the host at which the datagram arrived or should have, or nil.
func findReceiver(lab *testbed.Lab, d dissected) *testbed.Host {
	if last := d.last(); d.arrived() {
		return lab.Host(last.Place)
	} else if last.Place == testbed.RouterName && last.Out {
		return lab.Host(last.Device)
	}
	outer, _ := d.ip(false)
	for _, h := range lab.Hosts() {
		isDestination := func(p netip.Prefix) bool { return p.Addr() == outer.destination }
		if h.Spec().Floating.Addr == outer.destination || slices.ContainsFunc(h.Underlay(), isDestination) {
			return h
		}
	}
	return nil
}

// surveyEnd looks at a host. macField names the inner MAC that belongs to it.
func surveyEnd(lab *testbed.Lab, h *testbed.Host, p Packet, macField string) (end, error) {
	e := end{Host: h.Name(), VTEP: programVTEP}
	if h.PID() != 0 {
		e.VTEP = overlaydVTEP
	}
	frame, _ := p.Find(Ethernet, true)
	vxlan, isVXLAN := p.Find(VXLAN, false)
	places := []*testbed.Namespace{&h.Namespace}
	for _, c := range lab.Containers() {
		if c.Host() == h {
			places = append(places, &c.Namespace)
		}
	}
	for i, ns := range places {
		var links []netdev.Device
		if err := ns.Do(func() (err error) { links, err = netdev.List(); return err }); err != nil {
			return end{}, fmt.Errorf("list the interfaces of %s: %w", ns.Name(), err)
		}
		for _, l := range links {
			if mac := p.Bytes(frame.Field(macField)); len(mac) > 0 && bytes.Equal(l.MAC, mac) {
				e.Inner = device{ns.Name(), l.Name, l.MTU}
			}
			if l.VXLAN != nil && i == 0 && isVXLAN && uint64(l.VXLAN.VxlanId) == p.number(vxlan, "VNI") {
				e.VTEP, e.Bridged = kernelVTEP, l.Master != 0
			}
			if i == 0 && l.Name == uplink {
				e.UplinkMTU = l.MTU
			}
		}
	}
	return e, nil
}

// routeMTU returns the MTU of the current namespace's route to an address, or the maximum if the route has none.
func routeMTU(to netip.Addr) int {
	if r, err := route.Get(route.Query{Dst: to}); err == nil && r.MTU > 0 {
		return r.MTU
	}
	return 1<<16 - 1
}

// overlaydPathMTU returns overlayd's path MTU to an address, or 0 if it is not available.
func overlaydPathMTU(ctx context.Context, h *testbed.Host, to netip.Addr) int {
	ctx, cancel := context.WithTimeout(ctx, ioTimeout)
	defer cancel()
	client := api.NewClient(h.Socket())
	defer client.Close()
	answer, _ := client.ListPaths(ctx, &overlaydv1.ListPathsRequest{})
	for _, p := range answer.GetPaths() {
		if p.Remote == to.String() {
			return int(p.PathMtu)
		}
	}
	return 0
}

func surveyRouter(lab *testbed.Lab, d dissected, sender, receiver *testbed.Host) (*middle, error) {
	router := lab.Router()
	outer, _ := d.ip(false)
	m := &middle{}
	var err error
	m.InMTU, err = router.MTU(sender.Name())
	if err != nil || receiver == nil {
		return m, err
	}
	m.MTU, err = router.MTU(receiver.Name())
	if err != nil {
		return nil, err
	}
	var target netlink.Link
	if err := receiver.Do(func() (err error) { target, err = netlink.LinkByName(uplink); return err }); err != nil {
		return nil, fmt.Errorf("look at %s of %s: %w", uplink, receiver.Name(), err)
	}
	m.forwarded = slices.Clone(d.Data)
	m.Switches = bytes.HasPrefix(d.Data, target.Attrs().HardwareAddr)
	if m.Switches {
		return m, router.Do(func() error {
			setting := sysctl.Get("net/bridge/bridge-nf-call-iptables") // not every kernel has it
			m.Netfilter = strings.HasPrefix(setting, "1")
			return nil
		})
	}
	from, to := outer.source, outer.destination
	if receiver.Spec().Floating.Addr == to {
		spec := receiver.Spec()
		to = spec.Address(testbed.IPv4)
		if floating := sender.Spec().Floating; floating.IsValid() {
			from = floating.Addr
		}
	}
	err = router.Do(func() error {
		m.MTU = min(m.MTU, routeMTU(to))
		out, err := netlink.LinkByName(receiver.Name())
		if err == nil && out.Attrs().MasterIndex != 0 {
			out, err = netlink.LinkByIndex(out.Attrs().MasterIndex)
		}
		if err != nil {
			return err
		}
		forward(m.forwarded, slices.Concat(target.Attrs().HardwareAddr, out.Attrs().HardwareAddr), from, to)
		rules, err := rulesAt(nftables.ChainHookOutput,
			nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, nftables.TableFamilyBridge)
		m.DropsICMP = slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return dropsTooBig(r, to.Is6()) })
		if err == nil && lab.Scenario().Router.VPN && to.Is4() { // unless the student has removed its rules
			rules, err = rulesAt(nftables.ChainHookEgress, nftables.TableFamilyNetdev)
			m.DropsFragments = len(rules) > 0
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look at the router: %w", err)
	}
	return m, nil
}

// forward rewrites a frame as a router does. It leaves the checksums, which the page does not show for such a frame.
func forward(frame, macs []byte, from, to netip.Addr) {
	p := Dissect(frame)
	ip, _ := p.ip(false)
	copy(frame, macs)
	copy(p.Bytes(ip.Field("source IP")), from.AsSlice())
	copy(p.Bytes(ip.Field("destination IP")), to.AsSlice())
	if ip.Kind == IPv4 {
		p.Bytes(ip.Field("TTL"))[0]--
	} else {
		p.Bytes(ip.Field("hop limit"))[0]--
	}
}

// rulesAt returns the current namespace's nftables rules at a hook.
func rulesAt(hook *nftables.ChainHook, families ...nftables.TableFamily) ([]*nftables.Rule, error) {
	conn, err := nftables.New()
	if err != nil {
		return nil, err
	}
	chains, err := conn.ListChains()
	var all []*nftables.Rule
	for _, c := range chains {
		if c.Hooknum != nil && *c.Hooknum == *hook && slices.Contains(families, c.Table.Family) {
			rules, _ := conn.GetRules(c.Table, c) // the library cannot decode every rule that nft can write
			all = append(all, rules...)
		}
	}
	return all, err
}

// dropsTooBig reports whether a rule drops all ICMP, or the type that reports a packet as too big.
func dropsTooBig(r *nftables.Rule, ipv6 bool) bool {
	protocol, tooBig := byte(unix.IPPROTO_ICMP), byte(3)
	if ipv6 {
		protocol, tooBig = unix.IPPROTO_ICMPV6, 2
	}
	var loaded expr.Any
	isICMP := false
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Cmp:
			meta, _ := loaded.(*expr.Meta)
			payload, _ := loaded.(*expr.Payload)
			switch {
			case meta != nil && meta.Key == expr.MetaKeyL4PROTO,
				payload != nil && payload.Base == expr.PayloadBaseNetworkHeader && payload.Offset == 9:
				isICMP = e.Op == expr.CmpOpEq && bytes.Equal(e.Data, []byte{protocol})
			case payload != nil && payload.Base == expr.PayloadBaseTransportHeader && payload.Offset == 0:
				isICMP = isICMP && (e.Op == expr.CmpOpEq) == bytes.HasPrefix(e.Data, []byte{tooBig})
			}
		case *expr.Verdict:
			return isICMP && e.Kind == expr.VerdictDrop
		}
		loaded = e
	}
	return false
}
