package nat

import (
	"encoding/binary"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
)

// published is the chain that translates what is for an address of the host.
const published = "published"

var localnet = netip.MustParsePrefix("127.0.0.0/8")

const loopbackClosed = "127.0.0.0/8 of this host is closed to containers"

// The maps that lead packets to the chains of their network, by the device that they come from or go to.
const (
	fromNetwork = "from_network"
	toNetwork   = "to_network"
	intoNetwork = "into_network" // when addresses are translated
)

// compose returns the table for networks. It takes the rules of unchanged networks from last, which may be nil.
func compose(networks []Network, last map[string]*networkRules) *ruleset {
	w := &ruleset{counters: make(map[string]bool, len(reasons)*len(networks)), byNetwork: make(map[string]*networkRules, len(networks))}
	for _, name := range []string{fromNetwork, toNetwork, intoNetwork} {
		w.ways = append(w.ways, &way{name, make(map[string]string, len(networks))})
	}
	in := w.base("from_outside", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	own := w.base("from_host", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	// DNAT precedes the kernel's check for martian addresses. Connections of the host itself got their DNAT in from_host.
	in.add("ports on 127.0.0.0/8 are for this host only", within(destination, localnet), accept)
	for _, c := range []*chain{in, own} {
		c.add("to an address of this host: look for a published port", toHost, jump(published))
	}
	loopback := w.base("loopback", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw)
	// The gateway interfaces have route_localnet, which turns the kernel's check off for both addresses. This chain runs before
	// conntrack, so it does not see the 127.0.0.1 that a reply gets back.
	for _, f := range []field{destination, source} {
		loopback.add("count under the network", from(anyPort), within(f, localnet), by(expr.MetaKeyIIFNAME, fromNetwork))
		loopback.add(loopbackClosed, from(anyPort), within(f, localnet), drop)
	}
	apart := w.base("apart", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	apart.add("the MSS that containers state is what the route carries", from(anyPort), syn, mssOfRoute)
	apart.add("the MSS that is stated to containers is what the route carries", to(anyPort), syn, mssOfRoute)
	for _, p := range metadata() {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			apart.add("the resolver of a cloud is open", from(anyPort), within(destination, p), upper(protocol), toPort(dns), accept)
		}
	}
	apart.add("what comes from a network", by(expr.MetaKeyIIFNAME, fromNetwork))
	apart.add("what goes to a network", by(expr.MetaKeyOIFNAME, toNetwork))
	out := w.base("addresses", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	out.add("what goes to a network", by(expr.MetaKeyOIFNAME, intoNetwork))
	ports := w.chain(published)
	for i := range networks {
		n := &networks[i]
		own := last[n.Device]
		if own == nil || !reflect.DeepEqual(&own.of, n) {
			own = rulesOf(n)
		}
		w.add(own)
		out.made = own.subnets
		for _, r := range own.leaving {
			out.add("what leaves the network gets an address of this host", r.parts...)
		}
		if len(n.Published) > 0 {
			ports.made = digest(n.Device)
			ports.add("published ports of a network", jump(n.own("ports")))
		}
	}
	return w
}

// chain adds a chain for what was made for this.
func (w *ruleset) chain(name string, of ...any) *chain {
	c := &chain{Chain: nftables.Chain{Name: name}, made: digest(of...)}
	w.chains = append(w.chains, c)
	return c
}

// base adds a chain that the kernel has packets pass.
func (w *ruleset) base(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) *chain {
	accept := nftables.ChainPolicyAccept
	c := w.chain(name)
	c.Type, c.Hooknum, c.Priority, c.Policy = kind, hook, priority, &accept
	return c
}

// networkRules is what belongs to one network.
type networkRules struct {
	of       Network
	chains   []*chain // the first ones are those that the maps lead to, in their order
	counters []string
	leaving  []rule // for each subnet, in the chain that all networks share
	subnets  string // digest of what these are made for
}

func rulesOf(n *Network) *networkRules {
	var w ruleset
	n.closeFrom(w.chain(n.own("from"), n.Device, n.Metadata))
	n.closeTo(w.chain(n.own("to"), n.Device))
	n.translate(w.chain(n.own("into"), n.Host, n.Subnets, n.Containers, n.Aside))
	if len(n.Published) > 0 {
		n.publish(w.chain(n.own("ports"), n.Published))
	}
	own := &networkRules{of: n.clone(), chains: w.chains, subnets: digest(n.Subnets)}
	for _, r := range reasons {
		own.counters = append(own.counters, n.own(r.String()))
	}
	for _, s := range n.Subnets {
		own.leaving = append(own.leaving, rule{[]part{within(source, s), not(to(anyPort)), not(to("lo")), masquerade}})
	}
	return own
}

func (w *ruleset) add(own *networkRules) {
	for i, way := range w.ways {
		way.to[own.of.Device] = own.chains[i].Name
	}
	for _, name := range own.counters {
		w.counters[name] = true
	}
	w.chains, w.byNetwork[own.of.Device] = append(w.chains, own.chains...), own
}

// metadata are the addresses at which clouds tell a host about itself, with keys that act for it. Azure has two, and Alibaba one of its own.
func metadata() []netip.Prefix {
	return []netip.Prefix{
		netip.MustParsePrefix("169.254.0.0/16"),
		netip.MustParsePrefix("168.63.129.16/32"),
		netip.MustParsePrefix("100.100.100.200/32"),
		netip.MustParsePrefix("fd00:ec2::/32"),
		netip.MustParsePrefix("fd20:ce::/32"),
	}
}

// closeFrom drops what the host is not to route for containers.
func (n *Network) closeFrom(c *chain) {
	for _, f := range []field{destination, source} {
		c.add(loopbackClosed, within(f, localnet), n.count(forward.LoopbackClosed), drop)
	}
	// Such packets skip NAT. They would also pass the rules below: a test of ct status or ct direction never matches them.
	c.add("what conntrack does not track cannot be masqueraded", stateless, not(to(n.Device)), n.count(forward.ConntrackInvalid), drop)
	c.add("networks are kept apart", to(anyPort), not(to(n.Device)), not(translated), n.count(forward.OtherNetwork), drop)
	if !n.Metadata {
		for _, p := range metadata() {
			// Answers may go there: load balancers of a cloud ask published ports from such an address whether they are well.
			c.add("the metadata service of a cloud is closed", within(destination, p), not(answers), n.count(forward.MetadataClosed), drop)
		}
	}
}

// closeTo drops what the host is not to route to containers.
func (n *Network) closeTo(c *chain) {
	c.add("what conntrack does not track is not for a published port", not(from(anyPort)), stateless, n.count(forward.NotPublished), drop)
	c.add("ports that are not published are closed", not(from(anyPort)), not(known), not(translated), n.count(forward.NotPublished), drop)
}

// translate gives the host's addresses to what goes into the network and may not keep its own.
func (n *Network) translate(c *chain) {
	for _, four := range []bool{true, false} {
		family := func(a netip.Addr) bool { return a.Is4() != four }
		own := slices.DeleteFunc(slices.Clone(n.Host), family)
		if len(own) == 0 {
			continue
		}
		here := slices.DeleteFunc(slices.Clone(n.Containers), family)
		aside := slices.DeleteFunc(slices.Clone(n.Aside), family)
		c.add("the host speaks for itself", among(source, own), accept)
		for _, s := range n.Subnets {
			if s.Addr().Is4() == four {
				c.add("back into its own network: the answer has to come by this host", within(source, s), masquerade)
			}
		}
		if four {
			c.add("nobody can answer to 127.0.0.1", within(source, localnet), masquerade)
		}
		if len(aside) > 0 {
			c.add("to a container whose default route is elsewhere", among(destination, aside), masquerade)
		}
		if len(here) > 0 {
			c.add("to a container of this host: it sees who speaks", among(destination, here), accept)
		}
		c.add("to other hosts only from an address of the network", ofFamily(own[0]), masquerade)
	}
}

func (n *Network) count(r forward.DropReason) part {
	return exprs(&expr.Objref{Type: unix.NFT_OBJECT_COUNTER, Name: n.own(r.String())})
}

func exprs(e ...expr.Any) part {
	return func(*nftables.Conn, *nftables.Table) ([]expr.Any, error) { return e, nil }
}

// anyPort stands for all of the host's ports.
const anyPort = DevicePrefix + "*"

func device(key expr.MetaKey, name string) part {
	data := make([]byte, unix.IFNAMSIZ)
	copy(data, name)
	if prefix, ok := strings.CutSuffix(name, "*"); ok {
		data = []byte(prefix) // what is shorter than the name is compared with its beginning
	}
	return exprs(&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: data})
}

func from(name string) part { return device(expr.MetaKeyIIFNAME, name) }
func to(name string) part   { return device(expr.MetaKeyOIFNAME, name) }

// not turns the last comparison of a condition round.
func not(p part) part {
	return func(conn *nftables.Conn, t *nftables.Table) ([]expr.Any, error) {
		e, err := p(conn, t)
		if err != nil {
			return nil, err
		}
		last := *e[len(e)-1].(*expr.Cmp)
		last.Op = expr.CmpOpEq + expr.CmpOpNeq - last.Op
		return append(slices.Clone(e[:len(e)-1]), &last), nil
	}
}

// bits holds where a number of connection tracking has one of the bits.
func bits(key expr.CtKey, mask uint32) part {
	return exprs(&expr.Ct{Key: key, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)})
}

var (
	accept     = exprs(&expr.Verdict{Kind: expr.VerdictAccept})
	drop       = exprs(&expr.Verdict{Kind: expr.VerdictDrop})
	masquerade = exprs(&expr.Masq{FullyRandom: true})

	// translated holds for connections whose destination is another than the client spoke to.
	translated = bits(expr.CtKeySTATUS, 1<<5) // IPS_DST_NAT
	// answers holds for packets to those who began the connection.
	answers = exprs(&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{1}})
	known   = bits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	// stateless holds for packets without a conntrack entry.
	stateless = bits(expr.CtKeySTATE, expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED)

	// toHost holds for packets to an address of the host.
	toHost = exprs(&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL)})
)

// Segments that may state an MSS (RFC 9293, sections 3.1 and 3.2). The kernel never raises one, and goes by the smaller of the
// routes to both ends.
var (
	syn = exprs(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{tcpSYN | tcpRST}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{tcpSYN}})
	mssOfRoute = exprs(&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: 1, Type: 2, Offset: 2, Len: 2, Op: expr.ExthdrOpTcpopt})
)

const tcpSYN, tcpRST = 2, 4

func jump(chain string) part { return exprs(&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}) }

// by leads a packet on by the name of a device.
func by(key expr.MetaKey, name string) part {
	return exprs(&expr.Meta{Key: key, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: name, IsDestRegSet: true})
}

// field is an address in the header of IP.
type field struct{ four, six uint32 } // offsets in bytes

var (
	source      = field{12, 8}
	destination = field{16, 24}
)

func (f field) load(a netip.Addr) []expr.Any {
	family, offset := byte(unix.NFPROTO_IPV6), f.six
	if a.Is4() {
		family, offset = unix.NFPROTO_IPV4, f.four
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{family}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(a.BitLen() / 8)},
	}
}

func ofFamily(a netip.Addr) part { return exprs(source.load(a)[:2]...) }

// within holds for addresses of a prefix.
func within(f field, p netip.Prefix) part {
	size := p.Addr().BitLen() / 8
	mask := net.CIDRMask(p.Bits(), p.Addr().BitLen())
	return exprs(append(f.load(p.Addr()),
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(size), Mask: mask, Xor: make([]byte, size)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: p.Masked().Addr().AsSlice()})...)
}

// among holds for the addresses of a list, which are of one family.
func among(f field, list []netip.Addr) part {
	if len(list) == 1 { // a set takes 2 KB of the kernel's memory
		return exprs(append(f.load(list[0]), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: list[0].AsSlice()})...)
	}
	return func(conn *nftables.Conn, t *nftables.Table) ([]expr.Any, error) {
		set := &nftables.Set{Table: t, Anonymous: true, Constant: true, KeyType: nftables.TypeIPAddr}
		if list[0].Is6() {
			set.KeyType = nftables.TypeIP6Addr
		}
		var elements []nftables.SetElement
		for _, a := range list {
			elements = append(elements, nftables.SetElement{Key: a.AsSlice()})
		}
		if err := conn.AddSet(set, elements); err != nil {
			return nil, err
		}
		return append(f.load(list[0]), &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID}), nil
	}
}

func upper(protocol byte) part {
	return exprs(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}})
}

const dns = 53
