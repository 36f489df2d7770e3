package hostnet

import (
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/hostrules"
)

// The parts of the table.
const (
	mssPart   = "mss"
	vxlanPart = "vxlan"
)

// hostPorts are the host's own ports on the networks of a cluster.
const hostPorts = "ovh-*"

// matches reports whether a name that may end in * stands for a device.
func matches(pattern, device string) bool {
	if begin, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(device, begin)
	}
	return pattern == device
}

// counter is the name of the counter for a device: nft reads no other letters in what it has printed itself.
func counter(pattern string) string {
	return strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '-' {
			return r
		}
		return '_'
	}, pattern)
}

// compared is what nftables compares with the name of a device.
func compared(pattern string) []byte {
	if begin, ok := strings.CutSuffix(pattern, "*"); ok {
		return []byte(begin)
	}
	return hostrules.Device(pattern)
}

// clamp lowers the MSS of connections through devices to what the route carries, in both directions. The kernel takes the smaller of
// the routes to either end, and never raises one.
func clamp(devices []string) hostrules.Part {
	return hostrules.Part{Stays: true, Chains: []hostrules.Chain{{
		Name: "forward", Type: nftables.ChainTypeFilter, Hook: nftables.ChainHookForward, Priority: nftables.ChainPriorityMangle,
		Rules: func(w *hostrules.Writer) {
			for _, d := range append([]string{hostPorts}, devices...) {
				for _, way := range []struct {
					key  expr.MetaKey
					word string
				}{{expr.MetaKeyIIFNAME, "from "}, {expr.MetaKeyOIFNAME, "to "}} {
					w.Rule("MSS "+way.word+d+" is what the route carries", hostrules.Is(way.key, compared(d)), syn(), w.Count(counter(d)), mssOfRoute())
				}
			}
		},
	}}}
}

// syn holds for TCP segments that may state an MSS.
func syn() []expr.Any {
	const flags, syn, rst = 13, 2, 4 // offset in the header, and bits there (RFC 9293, section 3.1)
	return append(hostrules.Is(expr.MetaKeyL4PROTO, []byte{unix.IPPROTO_TCP}),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flags, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn | rst}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{syn}})
}

func mssOfRoute() []expr.Any {
	const kind, offset, size = 2, 2, 2 // of the option (RFC 9293, section 3.2)
	return []expr.Any{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: size, Size: size},
		&expr.Exthdr{SourceRegister: 1, Type: kind, Offset: offset, Len: size, Op: expr.ExthdrOpTcpopt},
	}
}
