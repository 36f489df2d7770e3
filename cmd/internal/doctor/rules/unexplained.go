package rules

import (
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

var _ = register(remaining, scenes(func(d *facts.KernelDrop) bool {
	return !slices.ContainsFunc(claims, func(claim func(*facts.KernelDrop) bool) bool { return claim(d) })
}, unexplained))

// unexplained reports the lasting drops that no other rule knows, with what the kernel says about them.
func unexplained(c *scene) {
	for p, b := range batches(c, 3, c.notablePlace) {
		c.reportUnexplained(p, b)
	}
	// Counters stand in for drops that could not be traced. overlayd counts the drops in its networks itself.
	if c.Evidence.Untraced == "" || c.in.Role == facts.Network {
		return
	}
	for _, r := range c.Rises {
		if r.Live.Count >= 3 {
			c.reportUnexplainedRise(r)
		}
	}
}

// dropPlace is where in the kernel a packet was dropped.
type dropPlace struct {
	reason, function string
	device           int
}

// notablePlace returns the place of a drop, or the zero value if the drop is not worth a finding.
func (c *scene) notablePlace(d *facts.KernelDrop) dropPlace {
	l := c.in.Link(d.Device)
	switch {
	case l != nil && (!l.Up || !l.Carrier || l.Blocked): // such a device drops everything
		return dropPlace{}
	case !d.Source.IsValid(): // the flow is unknown
		return dropPlace{}
	case !c.wanted(d) && d.Count < 10: // a few packets that nothing here would take
		return dropPlace{}
	case d.Count < 2 && !c.stalls(batch{d}): // a single loss without an effect
		return dropPlace{}
	}
	return dropPlace{d.Reason, d.Function, d.Device}
}

// reportUnexplained reports the drops at a place, unless they were brief or an earlier finding explains them.
func (c *scene) reportUnexplained(p dropPlace, b batch) {
	brief := b.span() < time.Second && !c.stalls(b)
	if brief || c.known(cause.Unexplained, b) {
		return
	}
	if p.reason == "NEIGH_CREATEFAIL" && c.r.explained(cause.Unexplained, cause.Check(hostfacts.NeighborsDropped)) {
		return
	}
	a := args{"meaning": kerneldrops.Explain(p.reason, p.function).Text, "source": b[0].Source, "destination": b[0].Destination}
	if p.device != 0 {
		a["place"] = strings.TrimSuffix(c.on(p.device), ",")
	}
	if p.function != "" {
		a["reason"], a["function"] = p.reason, p.function
	}
	c.add(c.weigh(b, false), cause.Unexplained.With(a), b)
}

// reportUnexplainedRise reports a rising counter, if it is one of those that have no rule of their own.
func (c *scene) reportUnexplainedRise(r facts.Rise) {
	l := c.in.Link(r.Device)
	shouldSend := l != nil && l.Kind != "tuntap" && l.Carrier
	nameHas := func(word string) bool { return strings.Contains(r.Name, word) }
	switch {
	case r.Name == facts.DeviceCounter+"tx_dropped" && shouldSend && r.Live.Ratio() >= 0.05:
		if c.known(cause.Unexplained, nil) || c.r.explained(cause.Unexplained, cause.ContainerMTU, cause.TunnelFDB) {
			return
		}
		found := cause.UnexplainedSending.With(args{"place": c.on(r.Device), "device": l.Name, "amount": c.amount(r, "packet")})
		c.add(api.WeightRisk, found, nil)
	case r.Name == "IpFragFails", r.Name == "IpInDiscards", nameHas("Truncated"), nameHas("MD5"), nameHas("MinTTL"):
		c.add(api.WeightRisk, cause.UnexplainedCounted.With(args{"amount": c.amount(r, "packet"), "counter": r.Name}), nil)
	}
}
