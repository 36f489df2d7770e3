package collect

import (
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// ipsecPolicies returns the policies that stop UDP. Those of Docker's encrypted overlays need a mark. No key leaves this function.
func ipsecPolicies() (out []facts.IPsecPolicy) {
	hasSAs := sync.OnceValue(func() bool {
		all, err := nldump.IPsecStates(netlink.FAMILY_ALL)
		return err != nil || slices.ContainsFunc(all, func(s netlink.XfrmState) bool { return s.Spi != 0 })
	})
	policies, _ := nldump.IPsecPolicies(netlink.FAMILY_ALL) // a kernel may lack IPsec
	for _, p := range policies {
		forHostTraffic := p.Dir <= netlink.XFRM_DIR_OUT && p.Mark == nil && p.Ifid == 0
		coversUDP := p.Proto == 0 || p.Proto == unix.IPPROTO_UDP
		if !forHostTraffic || !coversUDP {
			continue
		}
		blocks, needsSA := p.Action != netlink.XFRM_POLICY_ALLOW, len(p.Tmpls) > 0
		if blocks || needsSA && !hasSAs() {
			out = append(out, facts.IPsecPolicy{
				Outgoing: p.Dir == netlink.XFRM_DIR_OUT,
				Src:      route.Prefix(p.Src),
				Dst:      route.Prefix(p.Dst),
				Port:     uint16(p.DstPort),
			})
		}
	}
	return out
}
