package enforce

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

// MaxDenials is the size of each set that records denials. The counters go on when it is full.
const MaxDenials = 4096

// A denial is forgotten after this long without a packet. An audit has to cover the jobs of a night.
const keepDenied, keepAudited = time.Hour, 48 * time.Hour

// record is a kind of denial.
type record struct {
	direction policy.Direction
	audit     bool
}

func (k record) String() string {
	if k.audit {
		return "audited_" + k.direction.String()
	}
	return "denied_" + k.direction.String()
}

func (k record) set(f family) nft.Set {
	s := concatSet(f.name(k.String()), f.kind(), f.kind(), nftables.TypeInetProto, nftables.TypeInetService)
	s.Dynamic, s.HasTimeout, s.Timeout, s.Size = true, true, keepDenied, MaxDenials
	if k.audit {
		s.Timeout = keepAudited
	}
	return nft.Set{Set: s}
}

// addRules records a packet. A protocol without ports has its first two bytes in that place, which for ICMP are type and code.
func (k record) addRules(r *nft.Rules, f family, is []expr.Any) {
	protocol := func() expr.Any { return &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1} }
	for _, portless := range []bool{false, true} {
		port := nft.DestinationPort()
		if portless {
			port.Offset = 0
		}
		among := nft.Among(nftables.TypeInetProto, portless, []byte{unix.IPPROTO_TCP}, []byte{unix.IPPROTO_UDP}, []byte{unix.IPPROTO_SCTP})
		r.Add("", is, []expr.Any{protocol(), among},
			concat(nft.Source(f.Addr).Load(), nft.Destination(f.Addr).Load(), protocol(), port.Load()),
			[]expr.Any{&expr.Dynset{
				SrcRegKey: 1, SetName: f.name(k.String()), Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: []expr.Any{&expr.Counter{}},
			}})
	}
}

// Denial is a kind of packet that a policy has denied.
type Denial struct {
	policy.Connection
	Direction policy.Direction
	Audit     bool // the packets have passed
	Packets   uint64
}

// Denials returns what the rules in a table have recorded, in no order.
func Denials(t *nft.Table) (out []Denial, err error) {
	for _, k := range []record{{policy.Ingress, false}, {policy.Egress, false}, {policy.Ingress, true}, {policy.Egress, true}} {
		sums := map[policy.Connection]uint64{}
		for _, f := range []family{ipv4, ipv6} {
			elements, err := t.ElementCounters(f.name(k.String()))
			if err != nil {
				return nil, err
			}
			for key, c := range elements {
				if n := f.BitLen() / 8; len(key) == 2*n+8 {
					sums[connectionOf([]byte(key), n)] += c.Packets
				}
			}
		}
		for p, n := range sums {
			out = append(out, Denial{p, k.direction, k.audit, n})
		}
	}
	return out, nil
}

// connectionOf decodes the key of an element whose addresses have n bytes.
func connectionOf(key []byte, n int) (p policy.Connection) {
	p.Src, _ = netip.AddrFromSlice(key[:n])
	p.Dst, _ = netip.AddrFromSlice(key[n : 2*n])
	p.Protocol = policy.Protocol(key[2*n])
	if p.Protocol.HasPorts() {
		p.Port = binary.BigEndian.Uint16(key[2*n+4:])
	}
	return p
}
