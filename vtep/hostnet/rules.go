package hostnet

import (
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/hostrules"
)

// The parts of the table.
const (
	mssPart     = "mss"
	dockerPart  = "docker"
	protectPart = "protect"
	othersPart  = "others"
	vxlanPart   = "vxlan"
)

// matches reports whether a device matches a name, which may end in *.
func matches(pattern, device string) bool {
	if begin, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(device, begin)
	}
	return pattern == device
}

// counter returns the name of the counter for a device. nft cannot parse other characters in its own output.
func counter(pattern string) string {
	return strings.Map(func(r rune) rune {
		letter := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z'
		digit := '0' <= r && r <= '9'
		if letter || digit || r == '-' {
			return r
		}
		return '_'
	}, pattern)
}

// clamp lowers the MSS of connections through devices to what the route carries, in both directions.
func clamp(devices []string) hostrules.Part {
	return hostrules.Part{Stays: true, Chains: []hostrules.Chain{{
		Name: "forward", Type: nftables.ChainTypeFilter, Hook: nftables.ChainHookForward, Priority: nftables.ChainPriorityMangle,
		Rules: func(w *hostrules.Writer) {
			for _, d := range devices {
				w.Rule("clamp the MSS from "+d+" to the route",
					nft.Device(expr.MetaKeyIIFNAME, d), nft.SYN(), w.Count(counter(d)), nft.ClampMSS())
				w.Rule("clamp the MSS to "+d+" to the route",
					nft.Device(expr.MetaKeyOIFNAME, d), nft.SYN(), w.Count(counter(d)), nft.ClampMSS())
			}
		},
	}}}
}

// LimitBridges keeps the TCP connections through some bridges within a path MTU and within their routes. A name that ends in * is a
// prefix. The rules stay when the process ends, and a size of 0 removes them.
func (h *Host) LimitBridges(devices []string, pathMTU int) error {
	if pathMTU == 0 {
		return h.table.Remove(protectPart)
	}
	return h.table.Set(protectPart, hostrules.Part{Stays: true, Chains: []hostrules.Chain{{
		Name: "forward", Type: nftables.ChainTypeFilter, Hook: nftables.ChainHookForward, Priority: nftables.ChainPriorityMangle,
		Rules: func(w *hostrules.Writer) {
			for _, d := range devices {
				for _, key := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
					w.Rule("clamp the MSS of "+d+" to the route", nft.Device(key, d), nft.SYN(), nft.ClampMSS())
					for _, limit := range nft.LimitMSS(pathMTU) {
						w.Rule("clamp the MSS of "+d+" to the path", nft.Device(key, d), limit)
					}
				}
			}
		},
	}}})
}
