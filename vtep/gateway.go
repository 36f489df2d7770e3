package vtep

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/vtep/internal/gateway"
	"github.com/overlayd/overlayd/vtep/link"
)

// bridgeAddresses are those at which the bridge of a sandbox may answer.
func bridgeAddresses(n *network) []netip.Addr {
	return append(slices.Clone(n.cfg.Gateways), netip.MustParseAddr(resolver4), netip.MustParseAddr(resolver6))
}

// routingGateways returns the configured gateways of a network if the host routes for them. v.change is held.
func routingGateways(n *network) []netip.Addr {
	if n.hostPort() == nil {
		return nil
	}
	return n.cfg.Gateways
}

// redirectGateway hands packets that go by way of a configured gateway to the host's port, and reports whether it had to
// write the rules. A failure is logged, because the network itself works without them. v.change is held.
func redirectGateway(v *VTEP, n *network) (written bool) {
	if n.sandbox == nil || len(n.cfg.Gateways) == 0 {
		return false
	}
	r := gateway.Redirect{Gateway: gatewayMAC(n.cfg.VNI), Own: bridgeAddresses(n)}
	if port := n.hostPort(); port != nil {
		r.Device, r.Host = link.HostEnd(port.ID), port.MAC
	}
	err := n.in(func() (err error) {
		written, err = gateway.Apply(r)
		return err
	})
	topic := "gateway of " + n.cfg.Name
	switch {
	case err == nil || r.Device == "":
		delete(v.logged, topic)
	case v.logOnce(topic, err.Error()):
		v.log.Warn("cannot route by way of the network's gateway; containers do not reach the outside until the kernel has the nftables family bridge", "network", n.cfg.Name, "error", err)
	}
	return written
}
