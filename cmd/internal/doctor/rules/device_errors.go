package rules

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = onLosses(reason("FULL_RING", "DEV_READY"), deviceErrors)

// deviceErrors reports the errors that a driver counts.
func deviceErrors(c *scene) {
	// overlayd counts the drops of its devices, and has tests for the uplinks that are down.
	if c.in.Role == facts.Network {
		return
	}
	for i := range c.in.Links {
		l := &c.in.Links[i]
		virtual := l.Kind == "veth" || l.Kind == "bridge"
		ownVXLAN := l.VXLAN != nil && l.VXLAN.Own
		ownTAP := l.Kind == "tuntap" && c.host && c.Daemon != nil
		if l.Up && !virtual && !ownVXLAN && !ownTAP {
			c.reportDeviceErrors(l)
		}
	}
}

// reportDeviceErrors reports the first error counter of a device that has risen enough.
func (c *scene) reportDeviceErrors(l *facts.Link) {
	kinds, limit := errorCounters(l)
	for _, k := range kinds {
		i := slices.IndexFunc(c.Rises, func(r facts.Rise) bool { return r.Device == l.Index && r.Name == facts.DeviceCounter+k.counter })
		if i < 0 {
			continue
		}
		weight := c.weighRise(c.Rises[i], limit, false)
		if weight == "" {
			continue
		}
		if l.VXLAN != nil && c.r.explained(cause.DeviceErrors, cause.CheckPeer, cause.TunnelAddress) {
			continue
		}
		c.add(weight, k.id.With(args{"device": l.Name, "amount": c.amount(c.Rises[i], "packet"), "counter": k.counter}), nil)
		return
	}
}

type errorCounter struct {
	counter string
	id      cause.ID
}

// errorCounters returns what the counters of a device mean, the most specific first.
func errorCounters(l *facts.Link) ([]errorCounter, threshold) {
	limit := threshold{3, 0.005}
	switch {
	case l.Kind == "wireguard":
		limit.least = 5 // router solicitations count too
		return []errorCounter{{"tx_errors", cause.DeviceErrorsWireGuard}, {"rx_frame_errors", cause.DeviceErrorsWireGuardSource}}, limit
	case l.Overhead() > 0:
		return []errorCounter{{"collisions", cause.DeviceErrorsTunnelLoop}, {"tx_carrier_errors", cause.DeviceErrorsTunnel}}, limit
	case l.Kind == "tuntap":
		return []errorCounter{{"tx_dropped", cause.DeviceErrorsUnread}}, threshold{5, 0.2}
	}
	return []errorCounter{
		{"rx_crc_errors", cause.DeviceErrorsDamaged},
		{"rx_length_errors", cause.DeviceErrorsLength},
		{"rx_missed_errors", cause.DeviceErrorsRing},
		{"rx_fifo_errors", cause.DeviceErrorsRing},
		{"rx_over_errors", cause.DeviceErrorsRing},
		{"rx_frame_errors", cause.DeviceErrorsDamaged},
		{"rx_errors", cause.DeviceErrors},
		{"tx_carrier_errors", cause.DeviceErrorsCarrier},
		{"tx_errors", cause.DeviceErrors},
	}, limit
}
