package rules

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	return d.Reason == "XFRM_POLICY" || unspecifiedIn(d, "xfrm", "esp_", "esp6_")
}, ipsecDrop)

// ipsecDrop reports the counter of IPsec errors that rose the most.
func ipsecDrop(c *scene) {
	var worst facts.Rise
	for _, r := range c.Rises {
		if strings.HasPrefix(r.Name, "Xfrm") && r.Recent.Count > worst.Recent.Count {
			worst = r
		}
	}
	limit, id := threshold{least: 2}, cause.IPsecDrop
	switch worst.Name {
	case "XfrmInNoStates", "XfrmOutNoStates", "XfrmAcquireError", "XfrmInStateExpired", "XfrmOutStateExpired":
		id = cause.IPsecDropNoState
	case "XfrmInStateProtoError":
		id = cause.IPsecDropKeys
	case "XfrmInPolBlock", "XfrmOutPolBlock":
		id = cause.IPsecDropBlocked
	case "XfrmInTmplMismatch", "XfrmInNoPols":
		id = cause.IPsecDropMismatch
	case "XfrmInStateSeqError": // load reorders a few
		limit, id = threshold{least: 1000}, cause.IPsecDropReplay
	}
	// The probes of doctor and overlayd raise these counters too.
	if worst.Live.Count == 0 || c.host && c.r.explained(cause.IPsecDrop, cause.VXLANPort) || c.known(cause.IPsecDrop, c.drops) {
		return
	}
	found := id.With(args{"amount": c.amount(worst, "packet"), "counter": worst.Name, "flow": c.firstFlow(c.drops)})
	c.add(c.weighRise(worst, limit, false), found, c.drops)
}
