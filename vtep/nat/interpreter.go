package nat

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nft"
)

// filter is a table of nftables or iptables.
type filter struct {
	chains map[string][]*nftables.Rule
	sets   map[string]map[string]string // as nft.Conn.Sets; the content of other sets is unknown
}

// packet is one packet, or a class of packets whose addresses and ports are unknown.
type packet struct {
	*Packet              // nil for a class
	bridge  string       // the class passes between the ports of this bridge; "" = it is routed
	gateway expr.MetaKey // which device of a routed class is a gateway interface; the other is none, and is not lo
	state   uint32       // of conntrack, as a bit
	dnat    bool
}

// truth says whether a match holds.
type truth int8

const no, unknown, yes truth = -1, 0, 1

func truthOf(b bool) truth {
	if b {
		return yes
	}
	return no
}

// maxJumps is the depth of the kernel's jump stack.
const maxJumps = 16

// follow runs a packet through a chain and the chains that it jumps to, and reports whether a rule has decided. A rule
// with unknown matches counts only if it accepts packets and is meant for this class.
func (f filter) follow(chain string, p *packet, depth int) (Fate, bool) {
	if depth == maxJumps {
		return Fate{}, false
	}
	for _, r := range f.chains[chain] {
		e := evaluation{packet: p, holds: yes, registers: map[uint32]register{}}
		v := e.run(r, f.sets)
		if v == nil || e.holds == unknown && !e.meant {
			continue
		}
		sure := e.holds == yes
		switch v.Kind {
		case expr.VerdictAccept, expr.VerdictDrop:
			if e.fate.Dropped = v.Kind == expr.VerdictDrop; sure || !e.fate.Dropped {
				e.fate.Rule, _ = userdata.GetString(r.UserData, userdata.TypeComment)
				return e.fate, true
			}
		case expr.VerdictReturn:
			if sure {
				return Fate{}, false
			}
		case expr.VerdictJump, expr.VerdictGoto:
			fate, decided := f.follow(v.Chain, p, depth+1)
			if decided && (sure || !fate.Dropped) || sure && v.Kind == expr.VerdictGoto {
				return fate, decided
			}
		}
	}
	return Fate{}, false
}

// evaluation is the state of one rule for one packet.
type evaluation struct {
	*packet
	registers map[uint32]register
	holds     truth // of all matches so far
	meant     bool  // a match names the device of the class, or established connections
	fate      Fate
}

type register struct {
	data []byte   // nil = unknown
	load expr.Any // that has filled it
}

func (r register) isConntrack(key expr.CtKey) bool {
	ct, ok := r.load.(*expr.Ct)
	return ok && ct.Key == key
}

// run returns the verdict of a rule, or nil if it has none or does not match. NAT counts as accept, and reject as drop.
func (e *evaluation) run(r *nftables.Rule, sets map[string]map[string]string) *expr.Verdict {
	accepted, dropped := &expr.Verdict{Kind: expr.VerdictAccept}, &expr.Verdict{Kind: expr.VerdictDrop}
	established := e.state == expr.CtStateBitESTABLISHED
	for _, x := range r.Exprs {
		is := yes
		switch x := x.(type) {
		case *expr.Meta:
			e.load(x.Register, x)
		case *expr.Ct:
			e.load(x.Register, x)
		case *expr.Fib:
			e.load(x.Register, x)
		case *expr.Payload:
			e.load(x.DestRegister, x)
		case *expr.Immediate:
			e.registers[x.Register] = register{data: x.Data}
		case *expr.Bitwise:
			e.registers[x.DestRegister] = e.mask(x)
		case *expr.Cmp:
			is = e.compare(x)
		case *expr.Lookup:
			key := e.registers[x.SourceRegister]
			value, found := sets[x.SetName][string(key.data)]
			if sets[x.SetName] == nil || key.data == nil {
				is = unknown
				if established && key.isConntrack(expr.CtKeySTATE) {
					if e.meant = true; x.IsDestRegSet { // a verdict for each state
						return accepted
					}
				}
			} else if is = truthOf(found != x.Invert); found && x.IsDestRegSet && x.DestRegister == unix.NFT_REG_VERDICT {
				return &expr.Verdict{Kind: expr.VerdictJump, Chain: value}
			} else if x.IsDestRegSet {
				e.registers[x.DestRegister] = register{data: []byte(value)}
			}
		case *expr.Objref:
			for _, reason := range reasons {
				if strings.HasSuffix(x.Name, "_"+reason.String()) {
					e.fate.Reason = reason
				}
			}
		case *expr.Match: // of iptables
			if x.Name != "comment" {
				is = unknown
			}
			e.meant = e.meant || established && (x.Name == "conntrack" || x.Name == "state")
		case *expr.Target:
			if x.Name == "REJECT" {
				return dropped
			}
		case *expr.NAT:
			a, _ := netip.AddrFromSlice(e.registers[x.RegAddrMin].data)
			if port := e.registers[x.RegProtoMin].data; len(port) >= 2 {
				e.fate.To = netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
			}
			return accepted
		case *expr.Masq:
			e.fate.Own = true
			return accepted
		case *expr.Reject:
			return dropped
		case *expr.Verdict:
			return x
		case *expr.Counter, *expr.Log:
		default:
			is = unknown
			clear(e.registers)
		}
		if e.holds = min(e.holds, is); is == no {
			return nil
		}
	}
	return nil
}

func native(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

func (e *evaluation) load(to uint32, x expr.Any) {
	r := register{load: x}
	if r.isConntrack(expr.CtKeySTATE) {
		r.data = native(e.state)
	} else if e.Packet != nil {
		r.data = e.Packet.value(x)
	}
	e.registers[to] = r
}

// value returns what an expression loads from the packet, or nil if that is unknown.
func (p *Packet) value(x expr.Any) []byte {
	switch x := x.(type) {
	case *expr.Meta:
		family, _ := nft.Family(p.Dst)
		return map[expr.MetaKey][]byte{
			expr.MetaKeyIIFNAME: nft.DeviceName(p.In), expr.MetaKeyOIFNAME: nft.DeviceName(p.Out),
			expr.MetaKeyL4PROTO: {p.Protocol}, expr.MetaKeyNFPROTO: {family},
		}[x.Key]
	case *expr.Ct:
		if x.Key == expr.CtKeyDIRECTION {
			return []byte{0} // original
		}
	case *expr.Fib: // the type of the destination address
		if p.ToHost {
			return native(unix.RTN_LOCAL)
		}
		return native(unix.RTN_UNICAST)
	case *expr.Payload:
		return map[nft.Field][]byte{
			nft.Source(p.Dst): p.Src.AsSlice(), nft.Destination(p.Dst): p.Dst.AsSlice(), nft.DestinationPort(): nft.U16(p.DstPort),
		}[nft.Field{Base: x.Base, Offset: x.Offset, Size: x.Len}]
	}
	return nil
}

func (e *evaluation) mask(x *expr.Bitwise) register {
	r := e.registers[x.SourceRegister]
	if r.isConntrack(expr.CtKeySTATUS) && bytes.Equal(x.Mask, native(nft.StatusDNAT)) { // the only bit that is known
		if r.data = native(0); e.dnat {
			r.data = x.Mask
		}
	}
	r.data = slices.Clone(r.data)
	for i := range min(len(r.data), len(x.Mask), len(x.Xor)) {
		r.data[i] = r.data[i]&x.Mask[i] ^ x.Xor[i]
	}
	return r
}

func (e *evaluation) compare(x *expr.Cmp) (is truth) {
	r := e.registers[x.Register]
	if r.data != nil {
		is = truthOf(bytes.HasPrefix(r.data, x.Data))
	} else if m, ok := r.load.(*expr.Meta); ok && (m.Key == expr.MetaKeyIIFNAME || m.Key == expr.MetaKeyOIFNAME) {
		var named bool
		is, named = e.device(m.Key, x.Data)
		e.meant = e.meant || named
	}
	switch x.Op {
	case expr.CmpOpEq:
		return is
	case expr.CmpOpNeq:
		return -is
	}
	return unknown
}

// device compares a device of the class with a name, which is a prefix unless it ends in a zero. named reports that the name
// stands for the bridge or for gateway interfaces.
func (p *packet) device(key expr.MetaKey, data []byte) (is truth, named bool) {
	name, prefix := text(data), !slices.Contains(data, 0)
	switch {
	case p.bridge != "":
		named = name == p.bridge || prefix && strings.HasPrefix(p.bridge, name)
		return truthOf(named), named
	case key != p.gateway && (strings.HasPrefix(name, DevicePrefix) || name == "lo"):
		return no, false
	case key != p.gateway:
		return unknown, false
	case prefix && strings.HasPrefix(DevicePrefix, name):
		return yes, true
	case strings.HasPrefix(name, DevicePrefix): // one of them
		return unknown, true
	}
	return no, false
}
