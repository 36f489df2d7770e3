package rules

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

var _ = onLosses(reason("NETFILTER_DROP"), firewallDrop)

// ruling is the firewall's reason for a drop.
type ruling struct {
	rule       firewall.Rule // zero = none was found
	unsure     bool
	invalid    bool // the rule drops the packet because conntrack does not know its connection
	byVNI      bool // the rule matches the VXLAN header
	deliberate bool // the drop is the operator's decision
	wanted     bool // somebody on this host misses the packet
}

// firewallDrop reports the rules that have dropped packets which this host or its containers wanted. A rule that no longer drops
// them has been repaired.
func firewallDrop(c *scene) {
	if c.in.Role == facts.Network || c.in.Firewall == nil { // overlayd counts what its guards drop
		return
	}
	scanners := c.scanners()
	judgeWanted := func(d *facts.KernelDrop) ruling {
		isScan := scanners[d.Source] && !isReply(d) && !c.own(d) && !c.tunnelled(d)
		lateClose := d.TCPFlags&(kerneldrops.FlagFIN|kerneldrops.FlagRST) != 0 && d.Conn == kerneldrops.ConnNone
		if isScan || !c.wanted(d) || lateClose {
			return ruling{}
		}
		return c.judge(d)
	}
	for v, b := range batches(c, 2, judgeWanted) {
		// Under load, conntrack rejects some late segments. The sender repeats a segment that matters.
		repeated := slices.ContainsFunc(b, func(d *facts.KernelDrop) bool { return d.Count >= 3 && d.Last.Sub(d.First) >= time.Second/2 })
		if v.invalid && !repeated && !c.stalls(b) {
			continue
		}
		if v.deliberate && c.earlier(cause.FirewallDrop, b) != nil {
			continue
		}
		if c.known(cause.FirewallDrop, b) || c.predicted(v.rule) {
			continue
		}
		if v.rule.Base == nil {
			c.noRule(b)
			continue
		}
		c.add(c.weigh(b, !v.unsure || v.rule.Random || v.rule.Sized), c.ruleCause(v, b), b)
	}
}

// ruleCause says why a rule has dropped packets. It has no command that lifts a deliberate rule.
func (c *scene) ruleCause(v ruling, b batch) cause.Cause {
	a := args{"rule": v.rule, "unsure": v.unsure, "list": v.rule.List()}
	if v.rule.Comment != "" {
		a["comment"] = strconv.Quote(v.rule.Comment)
	}
	first, _ := c.packet(b[0])
	switch {
	case v.invalid:
		a["sysctl"] = c.sysctl("net.netfilter.nf_conntrack_tcp_be_liberal", 1)
		return cause.FirewallDropInvalid.With(a)
	case tooBigMessage(b[0]):
		return cause.FirewallDropTooBig.With(a)
	case v.byVNI && c.tunnelled(b[0]) && slices.ContainsFunc(allTunnels(c.Snapshot), func(t tunnel) bool { return t.VXLAN.Swarm }):
		return cause.FirewallDropCleartext.With(a)
	case fix.MustStayApart(&first):
		return cause.FirewallDropDeliberateICC.With(a)
	case c.bypassesPolicy(b):
		return cause.FirewallDropDeliberateBypass.With(a)
	case policyChain.MatchString(v.rule.Chain):
		return cause.FirewallDropDeliberateManaged.With(a)
	case v.deliberate:
		return cause.FirewallDropDeliberate.With(a)
	}
	a["commands"] = c.allow(v.rule, b[0])
	if c.own(b[0]) && b[0].Port == c.Daemon.Port && !v.unsure { // the probes have not noticed yet
		return cause.FirewallDropVXLAN.With(a)
	}
	return cause.FirewallDrop.With(a)
}

// bypassesPolicy reports whether a new connection of a container with a network policy was dropped on an interface without policies.
func (c *scene) bypassesPolicy(b batch) bool {
	if !c.host || c.Daemon == nil {
		return false
	}
	unpoliced := func(address netip.Addr, device string) bool {
		n := c.containers[address]
		return n != nil && slices.Contains(c.Daemon.Policed, n.Inode) && !strings.HasPrefix(device, ruleset.DevicePrefix)
	}
	return slices.ContainsFunc(b, func(d *facts.KernelDrop) bool {
		p, _ := c.packet(d)
		return !p.Reply && (unpoliced(d.Source, p.In) || unpoliced(d.Destination, p.Out))
	})
}

// noRule reports drops by a netfilter hook that is no rule of the snapshot.
func (c *scene) noRule(b batch) {
	causes := []cause.Checker{cause.Check(hostfacts.ConntrackDropped), cause.Check(hostfacts.ConntrackFull), cause.ConntrackCollided}
	brief := b.count() < 3 || b.span() < time.Second/2
	over := b.last().Before(c.Evidence.Began)
	if brief && !c.stalls(b) || over {
		return
	}
	if c.host && c.r.explained(cause.FirewallDrop, causes...) {
		return
	}
	id, a := cause.FirewallDropHook, args{"function": b[0].Function}
	port := c.in.Link(b[0].Ingress)
	inBridge := b[0].Function == "nft_do_chain" || strings.HasPrefix(b[0].Function, "br_")
	switch {
	case port != nil && port.Master != 0 && inBridge:
		id, a["bridge"] = cause.FirewallDropBridge, c.device(port.Master)
	case c.rise(facts.ConntrackClashes).Recent.Count > 0:
		id = cause.FirewallDropNAT
	case c.rise(facts.ConntrackDrops).Recent.Count > 0:
		id = cause.FirewallDropConntrack
	}
	c.add(api.WeightLoss, id.With(a), b)
}

// predicted reports whether an earlier finding names a rule of the host.
func (c *scene) predicted(rule firewall.Rule) bool {
	return c.host && rule.Base != nil && slices.ContainsFunc(c.r.Findings, func(f *overlaydv1.Finding) bool {
		inContainer := !cause.Of(f).Where().IsZero() || cause.CheckOf(f).OfContainer()
		if inContainer || f.Weight == api.WeightNotice {
			return false
		}
		return cause.Of(f).Rule() == rule.String()
	})
}

// scanners returns the sources that try many ports.
func (c *scene) scanners() map[netip.Addr]bool {
	const manyPorts = 8
	ports, out := map[netip.Addr]map[uint16]bool{}, map[netip.Addr]bool{}
	for _, d := range c.drops {
		if mayOpenFlow(d) && d.Conn != kerneldrops.ConnEstablished && d.SourcePort >= 1024 {
			if ports[d.Source] == nil {
				ports[d.Source] = map[uint16]bool{}
			}
			ports[d.Source][d.Port] = true
			out[d.Source] = len(ports[d.Source]) > manyPorts
		}
	}
	return out
}

// wanted reports whether somebody on this host misses a packet. Nobody misses what strangers send to the host.
func (c *scene) wanted(d *facts.KernelDrop) bool {
	switch {
	case !d.Source.IsValid():
		return false
	case isControlMessage(d):
		return tooBigMessage(d) // of the other messages, none is essential
	case !c.host, d.Ingress <= loopback, d.Conn == kerneldrops.ConnEstablished, d.Conn == kerneldrops.ConnReply:
		return true
	case c.containers[d.Source] != nil, c.containers[d.Destination] != nil, c.own(d), c.tunnelled(d):
		return true
	}
	if l := c.in.Link(d.Ingress); l != nil && l.VXLAN != nil {
		return true
	}
	// A stateless firewall drops the replies to this host's own connections.
	if slices.ContainsFunc(c.Stalls, func(s facts.Stall) bool { return s.Remote == d.Source && slices.Contains(s.Ports, d.SourcePort) }) {
		return true
	}
	return c.betweenNodes(d)
}

// betweenNodes reports whether a packet is Swarm, BGP or Kubernetes between the hosts of an overlay, or another kind of tunnel.
func (c *scene) betweenNodes(d *facts.KernelDrop) bool {
	clusterPort := slices.Contains([]uint16{179, 2377, 6443, 7946, 10250}, d.Port)
	cluster := clusterPort || d.Protocol == unix.IPPROTO_ESP || d.Protocol == unix.IPPROTO_IPIP
	isNode := func(a netip.Addr) bool {
		isGateway := func(r facts.Route) bool { return r.Gateway == a && !route.IsDefault(r.Dst) }
		return c.inSwarm(a) || c.Remotes[a] != nil || slices.ContainsFunc(c.in.Routes, isGateway)
	}
	return c.host && cluster && (isNode(d.Source) || isNode(d.Destination))
}

// loopback is the index of lo in every namespace.
const loopback = 1

// judge finds the rule that drops a packet. It returns the zero value if that is one of overlayd's, which counts its drops itself.
func (c *scene) judge(d *facts.KernelDrop) ruling {
	isOwn := func(chain *firewall.Chain) bool { return strings.HasPrefix(chain.Table.Name, "overlayd") }
	own, foreign := c.in.Firewall.Only(isOwn), c.in.Firewall.Only(func(chain *firewall.Chain) bool { return !isOwn(chain) })
	p, hooks := c.packet(d)
	// Without a state, the packet is invalid, or conntrack has not seen it.
	p.State = map[kerneldrops.Conn]firewall.State{
		kerneldrops.ConnNew: firewall.New, kerneldrops.ConnEstablished: firewall.Established, kerneldrops.ConnReply: firewall.Established,
		kerneldrops.ConnRelated: firewall.Related, kerneldrops.ConnUntracked: firewall.Untracked, kerneldrops.ConnNone: firewall.Invalid,
	}[d.Conn]
	ours, theirs := own.Through(p, hooks...), foreign.Through(p, hooks...)
	foreignSuspect := theirs.Dropped || theirs.Rule.Random || theirs.Rule.Sized
	if ours.Dropped || ours.Unsure && !foreignSuspect {
		return ruling{}
	}
	if !theirs.Dropped && !theirs.Unsure {
		return ruling{wanted: true}
	}
	v := ruling{rule: theirs.Rule, unsure: theirs.Unsure, wanted: true}
	if d.Conn == kerneldrops.ConnNone {
		p.State = firewall.Established
		valid := foreign.Through(p, hooks...)
		v.invalid = !valid.Dropped && !valid.Unsure || valid.Rule != theirs.Rule
	}
	v.byVNI = theirs.Unsure && theirs.Depends&firewall.OnVNI != 0
	ofOverlay := c.own(d) || c.tunnelled(d) || c.betweenNodes(d)
	v.deliberate = Deliberate(v.rule, &d.Drop) && !v.invalid && !ofOverlay
	return v
}

// packet returns a dropped packet as the firewall saw it last, and the hooks that it may have been in.
func (c *scene) packet(d *facts.KernelDrop) (firewall.Packet, []firewall.Hook) {
	const dnat = 1 << 5 // IPS_DST_NAT
	p := firewall.Packet{
		In:        c.device(d.Ingress),
		Out:       c.device(d.Route),
		Src:       d.Source,
		Dst:       d.Destination,
		Protocol:  d.Protocol,
		SrcPort:   d.SourcePort,
		DstPort:   d.Port,
		Reply:     isReply(d),
		DNAT:      d.ConnStatus&dnat != 0,
		Mark:      d.Mark,
		FromLocal: c.in.Owner(d.Source) != nil,
		ToLocal:   c.in.Owner(d.Destination) != nil,
	}
	if d.Protocol == unix.IPPROTO_ICMP || d.Protocol == unix.IPPROTO_ICMPV6 {
		p.Protocol, p.SrcPort, p.Payload = unix.IPPROTO_ICMP, 0, string([]byte{d.ICMPType, d.ICMPCode})
	}
	if l := c.in.Link(d.Ingress); l != nil && l.Master != 0 { // br_netfilter shows the bridge
		p.In = c.device(l.Master)
	}
	switch {
	case d.Ingress == 0:
		return p, []firewall.Hook{firewall.Output, firewall.Postrouting}
	case d.Ingress == loopback:
		p.Out = ""
		return p, []firewall.Hook{firewall.Prerouting, firewall.Input}
	case d.Route == 0:
		return p, []firewall.Hook{firewall.Prerouting}
	case d.Route == loopback:
		p.Out = ""
		return p, []firewall.Hook{firewall.Input}
	}
	return p, []firewall.Hook{firewall.Forward, firewall.Postrouting}
}

// allow returns the commands that let a flow pass a rule, or "" if there are no safe ones.
func (c *scene) allow(rule firewall.Rule, d *facts.KernelDrop) string {
	hasPort := d.Port != 0 && d.Protocol != unix.IPPROTO_SCTP
	dropsOnlySome := rule.Random || rule.Sized
	if !c.host || !hasPort || dropsOnlySome {
		return ""
	}
	if rule.Base.Hook > firewall.Output || rule.Base.Hook == firewall.Prerouting { // only input, forward and output get a fix
		return ""
	}
	only := func(a netip.Addr) []netip.Prefix { return fix.Hosts([]netip.Addr{a}) }
	accept := fix.Rule{
		Src:      only(d.Source),
		Dst:      only(d.Destination),
		Protocol: strings.ToLower(protocolName(d)),
		Port:     d.Port,
		Via:      c.device(d.Ingress),
	}
	if d.Conn == kerneldrops.ConnReply {
		accept = fix.Rule{Dst: only(d.Destination), State: fix.Replies, Via: accept.Via}
	} else if isReply(d) {
		return ""
	}
	return fix.At(rule).Allow(c.Files, accept).String()
}
