package nat

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
)

// Packet is the first one of a connection that the host routes.
type Packet struct {
	In, Out    string // devices by which it comes and goes, as far as they are known
	Src, Dst   netip.Addr
	Protocol   byte
	DstPort    uint16
	Translated bool // Dst is another than its sender spoke to
	ToHost     bool // Dst is an address of the host
}

// Fate is what the rules do with a packet.
type Fate struct {
	Dropped bool
	Rule    string             // the comment of the rule that decides; "" if none does
	Reason  forward.DropReason // under which a drop is counted; NotDropped if it is not
	To      netip.AddrPort     // where it is led instead; invalid if it goes where it went
	Own     bool               // it gets an address of the host as its source
}

// Trial follows packets through the rules of this package that the kernel had when Read was called.
type Trial struct {
	rules filter
	sets  map[string]map[string]string // the value of each element, "" in a plain set, by its key
}

// Read reads the rules. Without a table, nothing is done to any packet.
func Read() (*Trial, error) {
	conn, err := open()
	if err != nil {
		return nil, err
	}
	t := &Trial{sets: map[string]map[string]string{}}
	chains, err := conn.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil, fmt.Errorf("listing the chains of nftables: %w", err)
	}
	i := slices.IndexFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == tableName })
	if i < 0 {
		return t, nil
	}
	if t.rules, err = readFilter(conn, chains, chains[i]); err != nil {
		return nil, err
	}
	sets, err := conn.GetSets(chains[i].Table)
	if err != nil {
		return nil, fmt.Errorf("listing the sets of nftables: %w", err)
	}
	for _, s := range sets {
		elements, err := conn.GetSetElements(s)
		if err != nil {
			return nil, fmt.Errorf("listing set %s of nftables: %w", s.Name, err)
		}
		t.sets[s.Name] = map[string]string{}
		for _, e := range elements {
			t.sets[s.Name][keyOf(e.Key)] = string(e.Val)
		}
	}
	return t, nil
}

// keyOf makes names of devices, which are filled up with zeros, and addresses comparable.
func keyOf(b []byte) string { return strings.TrimRight(string(b), "\x00") }

// Arrives returns what happens before the kernel routes the packet.
func (t *Trial) Arrives(p *Packet) Fate {
	if f := t.through("loopback", p); f.Dropped {
		return f
	}
	return t.through("from_outside", p)
}

// Starts returns what happens to a packet of the host itself.
func (t *Trial) Starts(p *Packet) Fate { return t.through("from_host", p) }

// Passes returns what happens when the packet goes from one device to another.
func (t *Trial) Passes(p *Packet) Fate {
	if f := t.through("apart", p); f.Dropped {
		return f
	}
	return t.through("addresses", p)
}

func (t *Trial) through(chain string, p *Packet) Fate {
	f, _ := t.follow(chain, p, 0)
	return f
}

// follow goes through a chain, and reports whether that has decided.
func (t *Trial) follow(chain string, p *Packet, depth int) (Fate, bool) {
	for _, r := range t.rules[chain] {
		end := t.apply(r, p)
		comment, _ := userdata.GetString(r.UserData, userdata.TypeComment)
		f := Fate{Rule: comment, Reason: countedAs(r)}
		switch end := end.(type) {
		case *expr.Masq:
			f.Own = true
			return f, true
		case *led:
			f.To = end.to
			return f, true
		case *expr.Verdict:
			switch end.Kind {
			case expr.VerdictDrop:
				f.Dropped = true
				return f, true
			case expr.VerdictAccept:
				return f, true
			case expr.VerdictJump:
				if depth < maxJumps {
					if f, over := t.follow(end.Chain, p, depth+1); over {
						return f, true
					}
				}
			}
		}
	}
	return Fate{}, false
}

// countedAs returns the reason under which a rule counts what it drops, or NotDropped.
func countedAs(r *nftables.Rule) forward.DropReason {
	for _, e := range r.Exprs {
		if o, ok := e.(*expr.Objref); ok {
			for _, reason := range reasons {
				if strings.HasSuffix(o.Name, "_"+reason.String()) {
					return reason
				}
			}
		}
	}
	return forward.NotDropped
}

// led is a translation of the destination.
type led struct {
	expr.NAT
	to netip.AddrPort
}

// apply returns what a rule does with a packet, or nil if that does not meet its conditions, or nothing is decided.
func (t *Trial) apply(r *nftables.Rule, p *Packet) expr.Any {
	registers := map[uint32][]byte{}
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Meta:
			registers[e.Register] = p.meta(e.Key)
		case *expr.Ct:
			registers[e.Register] = p.connection(e.Key)
		case *expr.Payload:
			registers[e.DestRegister] = p.payload(e)
		case *expr.Fib: // the type of the destination address
			kind := uint32(unix.RTN_UNICAST)
			if p.ToHost {
				kind = unix.RTN_LOCAL
			}
			registers[e.Register] = binary.NativeEndian.AppendUint32(nil, kind)
		case *expr.Immediate:
			registers[e.Register] = e.Data
		case *expr.Bitwise:
			b := slices.Clone(registers[e.SourceRegister])
			for i := range b {
				if i < len(e.Mask) {
					b[i] = b[i]&e.Mask[i] ^ e.Xor[i]
				}
			}
			registers[e.DestRegister] = b
		case *expr.Cmp:
			b := registers[e.Register]
			if equal := len(b) >= len(e.Data) && bytes.Equal(b[:len(e.Data)], e.Data); equal != (e.Op == expr.CmpOpEq) {
				return nil
			}
		case *expr.Lookup:
			value, found := t.sets[e.SetName][keyOf(registers[e.SourceRegister])]
			switch {
			case found == e.Invert:
				return nil
			case e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT:
				return &expr.Verdict{Kind: expr.VerdictJump, Chain: chainOf([]byte(value))}
			case e.IsDestRegSet:
				registers[e.DestRegister] = []byte(value)
			}
		case *expr.NAT:
			a, ok := netip.AddrFromSlice(registers[e.RegAddrMin])
			if port := registers[e.RegProtoMin]; ok && len(port) >= 2 {
				return &led{*e, netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))}
			}
			return nil
		case *expr.Masq, *expr.Verdict:
			return e
		}
	}
	return nil
}

func (p *Packet) meta(key expr.MetaKey) []byte {
	name := make([]byte, unix.IFNAMSIZ)
	switch key {
	case expr.MetaKeyIIFNAME:
		copy(name, p.In)
	case expr.MetaKeyOIFNAME:
		copy(name, p.Out)
	case expr.MetaKeyL4PROTO:
		return []byte{p.Protocol}
	case expr.MetaKeyNFPROTO:
		if p.Dst.Is4() {
			return []byte{unix.NFPROTO_IPV4}
		}
		return []byte{unix.NFPROTO_IPV6}
	}
	return name
}

// connection is what connection tracking knows of a packet that is the first one.
func (p *Packet) connection(key expr.CtKey) []byte {
	var n uint32
	switch key {
	case expr.CtKeySTATE:
		n = expr.CtStateBitNEW
	case expr.CtKeySTATUS:
		if p.Translated {
			n = dstNAT
		}
	}
	return binary.NativeEndian.AppendUint32(nil, n)
}

// payload returns an address, or the destination port.
func (p *Packet) payload(e *expr.Payload) []byte {
	if e.Base == expr.PayloadBaseTransportHeader {
		if e.Offset == 2 {
			return binary.BigEndian.AppendUint16(nil, p.DstPort)
		}
		return nil
	}
	if e.Offset == source.four || e.Offset == source.six && e.Len == 16 {
		return p.Src.AsSlice()
	}
	return p.Dst.AsSlice()
}
