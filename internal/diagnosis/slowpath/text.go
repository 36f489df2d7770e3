package slowpath

import (
	"cmp"
	"fmt"
	"strings"
)

// The API and the metrics export the names, so they must not change.
var texts = [NumIDs]struct{ name, text, fix string }{
	Multicast: {"multicast", "the destination is a broadcast or multicast address", ""},
	Protocol:  {"protocol", "the frame is not plain TCP, UDP or ICMP echo", ""},
	Fragment:  {"fragment", "the packet is an IP fragment", "send datagrams that fit the network's MTU"},
	Malformed: {"malformed", "the frame has padding, a wrong length or a wrong IPv4 checksum", ""},
	Destination: {
		"destination", "the destination MAC address is unknown, or the fast path cannot reach it",
		"see `overlayctl fdb` and `overlayctl drops`",
	},
	Source: {"source", "the source address is not learned yet, or not allowed", "see `overlayctl drops`"},
	Peer:   {"peer", "the other host is not on the fast path, or is no peer of the network", "see `overlayctl peers`"},
	OtherDevice: {
		"other_device", "the datagram and the route back do not use the same VPN device",
		"make the routes between the hosts symmetric",
	},
	Firewall: {
		"firewall", "this host's firewall has to see the datagram",
		"if the count keeps rising, accept the VXLAN port earlier in the rules",
	},
	Oversized: {"oversized", "the packet is too large for the path or the network", "see `overlayctl mtu`"},
	MSS:       {"mss", "the MSS of a SYN needs clamping, or is not its first option", ""},
	ECN:       {"ecn", "an ECN mark of the underlay has to be copied to the inner packet", ""},
	UDPGSO:    {"udp_gso", "the sender uses UDP segmentation offload", ""},
	Batch: {
		"batch", "several datagrams have arrived as one UDP GSO or GRO packet",
		"run `overlayctl status` on the sending host, whose slow path sends such packets",
	},
	NoTunnelOffload: {
		"no_tunnel_offload", "{device} offloads UDP but not tunnel segmentation, so the daemon segments outgoing TCP",
		"turn on tx-udp_tnl-segmentation with `ethtool -K`, if the device has it",
	},
	RoutedGSO: {
		"routed_gso", "this kernel cannot decapsulate GSO packets for a receiver that may route them",
		"use a kernel with BPF_F_ADJ_ROOM_DECAP_L4_UDP, such as Linux 7.3",
	},
	KernelRefused:   {"kernel_refused", "the kernel refuses to change the headers, as for a container's own tunnel", ""},
	Ordering:        {"ordering", "earlier packets of the flow are still on the slow path", ""},
	NotAttached:     {"not_attached", "the BPF programs of the network are not attached", "if this lasts, see the daemon's log"},
	Disabled:        {"disabled", "the feature fast-path is off", "`overlayctl status` says why"},
	Encrypted:       {"encrypted", "only the daemon forwards encrypted networks", ""},
	Userspace:       {"userspace", "the network was created without the fast path, as for a benchmark", ""},
	Unknown:         {"unknown", "no BPF program has counted the incoming frame", "see `overlayctl peers` and `overlayctl doctor`"},
	NoRoute:         {"no_route", "this host has no usable route to the peer", "see `overlayctl doctor`"},
	OutsideUnderlay: {"outside_underlay", "the route to the peer leaves the allowed underlay", "see `overlayctl doctor`"},
	Multipath:       {"multipath", "the route to the peer has several next hops", "add a route to the peer with one next hop"},
	RouteEncap:      {"route_encap", "the route to the peer adds an encapsulation", ""},
	RoutingRule: {
		"routing_rule", "a routing rule treats VXLAN differently from other packets to the peer",
		"select by address only in `ip rule`",
	},
	IPsec:      {"ipsec", "an IPsec policy covers the peer", ""},
	DeviceType: {"device_type", "{device} is not an Ethernet, WireGuard or tun device", ""},
	ZeroChecksum: {
		"zero_checksum", "no probe confirms that the IPv6 path carries UDP without a checksum",
		"use IPv4, or run overlayd with path-probes on both hosts and let such datagrams pass",
	},
	FirewallRule: {"firewall_rule", "a firewall rule decides on each datagram", "accept the VXLAN port before that rule"},
	FirewallDrop: {"firewall_drop", "this host's firewall drops VXLAN of the peer", "accept the VXLAN port in both directions"},
	FirewallAddress: {
		"firewall_address", "the firewall has to see incoming datagrams, because its rules differ between this host's addresses",
		"use the same rules for the VXLAN port at all underlay addresses",
	},
	NoEntry:      {"no_entry", "the BPF maps have no entry for the peer", "if this lasts, see the daemon's log"},
	LookupFailed: {"lookup_failed", "the lookup of the route or the IPsec policies fails", ""},
	Relayed:      {"relayed", "a relay carries the traffic to the peer", "`overlayctl peers` says why there is no direct path"},
	TLS:          {"tls", "a TLS connection carries the traffic to the peer", "open the VXLAN port for UDP"},

	PortSettings: {
		"port_settings", "the traffic of the port {device} takes the bridge, because of a setting that overlayd has not made", "",
	},
}

// String returns the stable name, or "" for None.
func (id ID) String() string { return texts[id].name }

// Fix says what the operator can do, or returns "" if there is nothing to do.
func (id ID) Fix() string { return texts[id].fix }

// Text describes the reason with those arguments that it has.
func (r Reason) Text() string {
	text := strings.ReplaceAll(texts[r.ID].text, "{device}", cmp.Or(r.Device, "the uplink"))
	if len(r.Exempt) > 0 {
		var vnis []string
		for _, vni := range r.Exempt {
			vnis = append(vnis, fmt.Sprint(vni))
		}
		text += " (except for VNI " + strings.Join(vnis, ", ") + ")"
	}
	if detail := cmp.Or(r.Rule, r.Error); detail != "" {
		text += ": " + detail
	}
	return text
}
