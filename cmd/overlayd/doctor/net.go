package doctor

import (
	"fmt"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/printable"
)

// net tells of the host's network.
func (h *Host) net(f *findings) {
	for _, x := range h.Net.Findings {
		weight := api.WeightRisk
		if x.Lost {
			weight = api.WeightLoss
		}
		f.add(weight, x.Check, x.Problem, x.Effect, x.Remedy)
	}
	for _, b := range h.Net.Bridges {
		if !b.Clamped && b.Uplink != "" && b.MTU > b.UplinkMTU {
			f.add(api.WeightRisk, "bridge_wide",
				fmt.Sprintf("the bridge %s carries packets of %d bytes, and the way out by %s only %d", b.Device, b.MTU, b.Uplink, b.UplinkMTU),
				"connections of containers on that bridge can hang",
				fmt.Sprintf("start overlayd with `--clamp-mss %s`, or state clamp_mss: [%s] in its configuration", printable.Shell(b.Device), b.Device))
		}
	}
	if rules := h.Net.Tracking.Predictable; len(rules) > 0 {
		f.add(api.WeightNotice, "masquerade",
			"masquerade rules without random ports: "+list(rules),
			"of many connections that containers open at once to one server, some lose their first packet",
			"add --random-fully to these rules")
	}
}
