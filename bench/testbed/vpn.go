package testbed

import (
	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// makeVPN writes the rules for RouterSpec.VPN.
func (l *Lab) makeVPN() error {
	return l.changeRules("make the router a VPN gateway", func(conn *nftables.Conn) {
		l.clampMSS(conn)
		l.dropFragments(conn)
	})
}

// clampMSS clamps the TCP MSS to the route MTU in both directions.
func (l *Lab) clampMSS(conn *nftables.Conn) {
	const (
		flags, syn, rst = 13, 2, 4 // offset and bits in the TCP header (RFC 9293, 3.1)
		mss, value      = 2, 2     // kind of the option, and where its value is (RFC 9293, 3.2)
	)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: filterTable + "-vpn"})
	conn.AddRule(&nftables.Rule{
		Table: table,
		Chain: addFilterChain(conn, table, "forward", nftables.ChainHookForward),
		Exprs: append(matchProtocol(unix.IPPROTO_TCP),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flags, Len: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn | rst}, Xor: []byte{0}},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{syn}},
			&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
			&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
			&expr.Exthdr{SourceRegister: 1, Type: mss, Offset: value, Len: 2, Op: expr.ExthdrOpTcpopt},
		),
	})
}

// dropFragments drops IPv4 fragments. Fragmentation happens after all IP hooks, so this needs an egress chain on each
// link.
func (l *Lab) dropFragments(conn *nftables.Conn) {
	const offset, fragment = 6, 0x3fff // offset and mask of the MF flag and fragment offset (RFC 791, 3.1)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyNetdev, Name: filterTable + "-vpn"})
	for _, h := range l.scenario.Hosts {
		conn.AddRule(&nftables.Rule{
			Table: table,
			Chain: conn.AddChain(&nftables.Chain{
				Name: h.Name, Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookEgress,
				Priority: nftables.ChainPriorityFilter, Device: h.Name,
			}),
			Exprs: []expr.Any{
				&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(unix.ETH_P_IP)},
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 2},
				&expr.Bitwise{
					SourceRegister: 1,
					DestRegister:   1,
					Len:            2,
					Mask:           binaryutil.BigEndian.PutUint16(fragment),
					Xor:            []byte{0, 0},
				},
				&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{0, 0}},
				&expr.Verdict{Kind: expr.VerdictDrop},
			},
		})
	}
}
