package cause

import "github.com/overlayd/overlayd/internal/diagnosis/fix"

// The causes that concern packets that the kernel drops.
const (
	Backlog                       ID = "backlog"
	BadChecksum                   ID = "bad_checksum"
	DeviceErrors                  ID = "device_errors"
	DeviceErrorsDamaged           ID = "device_errors.damaged"
	DeviceErrorsCarrier           ID = "device_errors.carrier"
	DeviceErrorsLength            ID = "device_errors.length"
	DeviceErrorsRing              ID = "device_errors.ring"
	DeviceErrorsWireGuard         ID = "device_errors.wireguard"
	DeviceErrorsWireGuardSource   ID = "device_errors.wireguard.source"
	DeviceErrorsTunnel            ID = "device_errors.tunnel"
	DeviceErrorsTunnelLoop        ID = "device_errors.tunnel.loop"
	DeviceErrorsUnread            ID = "device_errors.unread"
	FilterDrop                    ID = "filter_drop"
	FilterDropXDP                 ID = "filter_drop.xdp"
	FirewallDrop                  ID = "firewall_drop"
	FirewallDropVXLAN             ID = "firewall_drop.vxlan"
	FirewallDropInvalid           ID = "firewall_drop.invalid"
	FirewallDropTooBig            ID = "firewall_drop.too_big"
	FirewallDropDeliberate        ID = "firewall_drop.deliberate"
	FirewallDropDeliberateICC     ID = "firewall_drop.deliberate.icc"
	FirewallDropDeliberateBypass  ID = "firewall_drop.deliberate.bypass"
	FirewallDropDeliberateManaged ID = "firewall_drop.deliberate.managed"
	FirewallDropUntracked         ID = "firewall_drop.untracked"
	FirewallDropCleartext         ID = "firewall_drop.cleartext"
	FirewallDropHook              ID = "firewall_drop.hook"
	FirewallDropBridge            ID = "firewall_drop.bridge"
	FirewallDropConntrack         ID = "firewall_drop.conntrack"
	FirewallDropNAT               ID = "firewall_drop.nat"
	IPsecDrop                     ID = "ipsec_drop"
	IPsecDropNoState              ID = "ipsec_drop.no_state"
	IPsecDropKeys                 ID = "ipsec_drop.keys"
	IPsecDropBlocked              ID = "ipsec_drop.blocked"
	IPsecDropMismatch             ID = "ipsec_drop.mismatch"
	IPsecDropReplay               ID = "ipsec_drop.replay"
	NeighborFailed                ID = "neighbor_failed"
	NeighborFailedGateway         ID = "neighbor_failed.gateway"
	NeighborFailedOverlay         ID = "neighbor_failed.overlay"
	Martian                       ID = "martian"
	MartianLoopback               ID = "martian.loopback"
	NoRoute                       ID = "no_route"
	NoRouteReject                 ID = "no_route.reject"
	NoRouteRefused                ID = "no_route.refused"
	NoRouteSockets                ID = "no_route.sockets"
	NoRouteCounted                ID = "no_route.counted"
	IPForwardDropped              ID = "ip_forward.dropped"
	QdiscDrop                     ID = "qdisc_drop"
	QdiscDropNetem                ID = "qdisc_drop.netem"
	RPFilter                      ID = "rp_filter"
	RPFilterCounted               ID = "rp_filter.counted"
	TTLExceeded                   ID = "ttl_exceeded"
	TTLExceededPing               ID = "ttl_exceeded.ping"
	TTLExceededLoop               ID = "ttl_exceeded.loop"
	TTLExceededCounted            ID = "ttl_exceeded.counted"
	Unexplained                   ID = "unexplained"
	UnexplainedSending            ID = "unexplained.sending"
	UnexplainedCounted            ID = "unexplained.counted"
	WrongMAC                      ID = "wrong_mac"
	WrongMACTunnel                ID = "wrong_mac.tunnel"
)

var _ = register([]Entry{
	{
		ID:       Backlog,
		Severity: loss,
		Problem:  "the CPUs' backlog of received packets (netdev_max_backlog) overflowed and dropped {amount}",
		Effect:   "all traffic through veths and tunnels can lose packets",
		Fix:      "spread the load over more CPUs, or {sysctl}",
	},
	{
		ID:       BadChecksum,
		Severity: loss,
		Problem:  "the [protocol:{protocol} ]checksum was wrong in {packets}",
		Effect:   "connections from that sender hang or time out",
		Fix: "turn off checksum offload at the sender's tunnel device or uplink, " +
			"as with `ethtool -K DEVICE tx-checksum-ip-generic off`; or a program on the path rewrites packets",
	},
	{
		ID:       DeviceErrors,
		Severity: loss,
		Problem:  "{device} dropped {amount}, because of errors ({counter})",
		Effect:   "connections through this device stall or fail",
		Fix:      "see `{enter}ethtool -S {$device}`",
	},
	{
		ID:      DeviceErrorsDamaged,
		Problem: "{device} dropped {amount}, because they arrived damaged ({counter})",
		Fix:     "check the cable, the transceiver and the switch port; see `{enter}ethtool -S {$device}`",
	},
	{
		ID:      DeviceErrorsCarrier,
		Problem: "{device} dropped {amount}, because the link was down ({counter})",
		Fix:     "check the cable, the transceiver and the switch port; see `{enter}ethtool -S {$device}`",
	},
	{
		ID:      DeviceErrorsLength,
		Problem: "{device} dropped {amount}, because they were longer than its MTU allows ({counter})",
		Fix:     "compare its MTU with that of the senders and the switch",
	},
	{
		ID:      DeviceErrorsRing,
		Problem: "{device} dropped {amount}, because its receive ring was full ({counter})",
		Fix:     "enlarge the ring with `{enter}ethtool -G {$device} rx 4096`, or spread the interrupts over more CPUs",
	},
	{
		ID: DeviceErrorsWireGuard,
		Problem: "{device} dropped {amount}, because no peer has the destination in its AllowedIPs, " +
			"or that peer has no endpoint ({counter})",
		Fix: "see `{enter}wg show {$device}`",
	},
	{
		ID:      DeviceErrorsWireGuardSource,
		Problem: "{device} dropped {amount}, because their source is not in the peer's AllowedIPs ({counter})",
	},
	{
		ID:      DeviceErrorsTunnel,
		Problem: "{device} dropped {amount}, because no route leads to the remote ({counter})",
		Fix:     "see `{enter}ip -d link show {$device}`, and the route to its remote",
	},
	{
		ID:      DeviceErrorsTunnelLoop,
		Problem: "{device} dropped {amount}, because the route to the remote leads into the tunnel itself ({counter})",
	},
	{
		ID:      DeviceErrorsUnread,
		Problem: "{device} dropped {amount}, because its program does not read them, or not fast enough ({counter})",
		Fix:     "check the VPN or virtual machine that owns the device",
	},
	{
		ID:       FilterDrop,
		Severity: loss,
		Problem:  "a tc filter[hook: on {hook}] ({filters}) of {place} dropped {packets}",
		Effect:   "these connections fail or slow down",
		Fix: "if that is not intended, change or remove it: see `{enter}tc -s filter show dev {$device} [hook:{hook}`]" +
			"[!hook:ingress`, likewise egress,] and `{enter}bpftool net show dev {$device}`",
	},
	{
		ID:      FilterDropXDP,
		Problem: "the XDP program ({filters}) of {place} dropped {packets}",
		Fix:     "if that is not intended, change or remove it: see `{enter}ip -d link show {$device}`",
	},
	{
		ID:       FirewallDrop,
		Severity: loss,
		Problem:  ruleDropped,
		Effect:   connectionsFail,
		Fix:      "if that is not intended, [commands:{commands}][!commands:change the rule: see `{enter}{list}`]",
	},
	{
		ID:    FirewallDropVXLAN,
		Check: "vxlan_port",
	},
	{
		ID:      FirewallDropInvalid,
		Problem: ruleDropped + "; they are invalid for conntrack",
		Fix:     "check that both directions of the connection pass here; if they do, {sysctl}",
	},
	{
		ID:      FirewallDropTooBig,
		Problem: ruleDropped + "; they say \"packet too big\"",
		Effect:  "senders do not learn the path MTU, so large transfers hang",
	},
	{
		ID:       FirewallDropDeliberate,
		Severity: notice,
		Effect:   "the rule names their address or port, so doctor takes the drop to be intended",
	},
	{
		ID:       FirewallDropDeliberateICC,
		Severity: risk,
		Effect:   blockedOnPurpose,
		Fix:      fix.StayApart,
	},
	{
		ID:       FirewallDropDeliberateBypass,
		Severity: risk,
		Effect:   blockedOnPurpose,
		Fix: "a network policy protects the container and does not cover this interface, " +
			"so the rule keeps a way around it closed: connect on overlayd's network, and let the policy allow that",
	},
	{
		ID:       FirewallDropDeliberateManaged,
		Severity: risk,
		Effect:   blockedOnPurpose,
		Fix: "the container engine or a network policy manages this chain; " +
			"if the drop is not intended, change the networks, the service or the policy",
	},
	{
		ID:      FirewallDropUntracked,
		Problem: "a notrack rule exempts packets from conntrack, so NAT cannot translate them, and overlayd dropped {packets}",
		Fix:     "keep that rule from matching the packets of containers: see `iptables -t raw -S` and `nft list ruleset`",
	},
	{
		ID:       FirewallDropCleartext,
		Severity: risk,
		Problem:  ruleDropped + "; that rule selects a VNI, as Docker's does that keeps unencrypted VXLAN out of an encrypted network",
		Effect:   "containers on that network do not reach those of the sender",
		Fix: "check that the sender has ESP and the keys: see `ip xfrm state` and the log of dockerd there; " +
			"do not accept these packets, because anybody can forge them",
	},
	{
		ID:      FirewallDropHook,
		Problem: "a netfilter hook dropped {packets} (in {function})",
		Fix: "no rule of iptables or nftables matches them, so check `{enter}ebtables -L`, `{enter}nft list ruleset bridge`, " +
			"IPVS and NFQUEUE",
	},
	{
		ID:      FirewallDropBridge,
		Problem: "the firewall of the bridge {bridge} dropped {packets} (in {function})",
		Fix:     "if that is not intended, change the rule: see `{enter}nft list ruleset bridge` and `{enter}ebtables -L`",
	},
	{
		ID:      FirewallDropConntrack,
		Problem: "conntrack, whose table is full, dropped {packets} (in {function})",
		Fix:     "raise net.netfilter.nf_conntrack_max on the host",
	},
	{
		ID:      FirewallDropNAT,
		Problem: "conntrack, which found no free port for NAT, dropped {packets} (in {function})",
		Fix:     "give the SNAT rule more ports or addresses, and --random-fully",
	},
	{
		ID:       IPsecDrop,
		Severity: loss,
		Problem:  "IPsec dropped {amount}, because of an error ({counter})[flow:, such as {flow}]",
		Effect:   "the traffic that the policy covers is lost",
		Fix:      "compare `{enter}ip xfrm policy` and `{enter}ip xfrm state` on both hosts, and restart the program that manages them",
	},
	{
		ID: IPsecDropNoState,
		Problem: "IPsec dropped {amount}, because the security association is missing or has expired ({counter})[flow:, " +
			"such as {flow}]",
	},
	{
		ID:      IPsecDropKeys,
		Problem: "IPsec dropped {amount}, because decryption failed, so the keys differ ({counter})[flow:, such as {flow}]",
	},
	{
		ID:      IPsecDropBlocked,
		Problem: "IPsec dropped {amount}, because a policy blocks them ({counter})[flow:, such as {flow}]",
	},
	{
		ID:      IPsecDropMismatch,
		Problem: "IPsec dropped {amount}, because their encryption is not what the policy demands ({counter})[flow:, such as {flow}]",
	},
	{
		ID:      IPsecDropReplay,
		Problem: "IPsec dropped {amount}, because they are outside the replay window ({counter})[flow:, such as {flow}]",
	},
	{
		ID:       NeighborFailed,
		Severity: loss,
		Problem:  "{hop} " + unresolved,
		Effect:   connectionsFail,
		Fix: "check that the address exists and its owner is up; if so, look for a link, VLAN or filter between them, " +
			"or a subnet that is too wide and hides an outside machine",
	},
	{
		ID:      NeighborFailedGateway,
		Problem: "the gateway {hop} " + unresolved,
		Fix:     "check that the gateway is up, and the route is right: see `{enter}ip route get {destination}`",
	},
	{
		ID:      NeighborFailedOverlay,
		Problem: "{hop}, for which {tunnel} has no neighbour entry, " + unresolved,
		Fix: "if a container on another node has this address, Docker's gossip has not delivered it: " + reconfigure + "; " +
			"otherwise the client has a stale address, or the network's subnet hides an outside machine",
	},
	{
		ID:       Martian,
		Severity: loss,
		Problem:  "routing dropped {packets}, because their source is an address of {namespace} itself",
		Effect:   connectionsFail,
		Fix:      "look for a duplicate address, overlapping subnets, or NAT that sends packets back without masquerading them",
	},
	{
		ID:      MartianLoopback,
		Problem: "routing dropped {packets}, because 127.0.0.0/8 is not valid on {device}",
		Fix:     "translate to another address, since route_localnet would open all loopback services to that network",
	},
	{
		ID:       NoRoute,
		Severity: loss,
		Problem:  "routing dropped {packets}, because no route leads to the destination[no_default:, and there is no default route]",
		Effect:   connectionsFail,
		Fix:      "add the route: see `{enter}ip route` and `{enter}ip rule`",
	},
	{
		ID:      NoRouteReject,
		Problem: "routing dropped {packets}, because they match the route {route}",
		Fix:     "if that is not intended, run `{enter}ip route del {route}`",
	},
	{
		ID:      NoRouteRefused,
		Problem: "routing dropped {packets}, because a routing rule or a route refuses them ({error})",
		Fix:     "see `{enter}ip rule` and `{enter}ip route show table all`",
	},
	{
		ID:       NoRouteSockets,
		Severity: risk,
		Problem: "{amount} failed with \"network is unreachable\", because [no_default:it has no default route]" +
			"[!no_default:their destinations have no route]",
		Effect: blockedOnPurpose,
		Fix:    "unless the network is meant to be internal, add the route: see `{enter}ip route`",
	},
	{
		ID:      NoRouteCounted,
		Problem: "routing dropped {amount} for other addresses, because it has no route or does not forward",
		Fix:     "see `{enter}ip route` and `{enter}sysctl net.ipv4.ip_forward`",
	},
	{
		ID:      IPForwardDropped,
		Problem: "routing dropped {packets}, because the destination is not a local address, and IP forwarding is off on {device}",
		Effect:  connectionsFail,
		Fix:     "add the address if it is missing, or correct the sender's route; to forward, {sysctl}",
	},
	{
		ID:       QdiscDrop,
		Severity: loss,
		Problem:  "the qdisc {qdisc} on {place} dropped {amount}[flow:, such as {flow}]",
		Effect:   "connections through this device stall and slow down",
		Fix: "the traffic exceeds the rate or the length of the queue: see `{enter}tc -s qdisc show dev {$device}`; " +
			"raise the limit, or send less",
	},
	{
		ID:  QdiscDropNetem,
		Fix: "netem emulates a bad network: remove it with `{enter}tc qdisc del dev {$device} root`",
	},
	{
		ID:       RPFilter,
		Severity: loss,
		Problem: "rp_filter on {device} dropped {packets}, because [back:the route back to the source uses {back}]" +
			"[!back:no route leads back to the source]",
		Effect: "connections from these sources fail",
		Fix:    "add a route to {source} through {device}[back:, or accept asymmetric routes: {sysctl}]",
	},
	{
		ID:      RPFilterCounted,
		Problem: "rp_filter dropped {amount}, because the routes back to their sources use another device",
		Fix:     "correct the routes, or accept asymmetric ones: {sysctl}",
	},
	{
		ID:       TTLExceeded,
		Severity: loss,
		Problem:  "the TTL of {packets}, ran out on the route through [gateway:{gateway} on ]{device}",
		Effect:   "they never reach their destination",
		Fix:      "look for a routing loop with `traceroute {destination}`, and for a sender or a firewall rule that sets a small TTL",
	},
	{
		ID:       TTLExceededPing,
		Harm:     HarmsPings,
		Severity: risk,
		Fix: "unless mtr is running, look for a routing loop with `traceroute {destination}`, " +
			"and for a sender or a firewall rule that sets a small TTL",
	},
	{
		ID: TTLExceededLoop,
		Problem: "the TTL of {packets}, ran out on the route through [gateway:{gateway} on ]{device}, where they also came from: " +
			"a routing loop",
		Fix: "correct the route here or at the next hop: see `{enter}ip route get {destination}`",
	},
	{
		ID:       TTLExceededCounted,
		Severity: risk,
		Problem:  "the TTL ran out, or the IP header was invalid, in {amount}",
		Fix:      "unless traceroute is running, look for a routing loop",
	},
	{
		ID:       Unexplained,
		Severity: loss,
		Problem:  "the kernel dropped {packets}[place: at {place}]: {meaning}[reason: ({reason} in {function})]",
		Effect:   "these packets are lost",
		Fix:      "follow such a packet with `overlayctl explain {source} {destination}`",
	},
	{
		ID:       UnexplainedSending,
		Severity: risk,
		Problem:  "{place} dropped {amount} on sending (tx_dropped)",
		Fix:      "see `{enter}ip -s -d link show {$device}`",
	},
	{
		ID:       UnexplainedCounted,
		Severity: risk,
		Problem:  "the kernel dropped {amount}, and counted them as {counter}",
		Fix:      "watch `{enter}nstat`",
	},
	{
		ID:       WrongMAC,
		Severity: loss,
		Problem:  "{device} has the MAC address {mac}, and dropped {packets}, because they were sent to {wrong}",
		Effect:   "the sender does not reach this address",
		Fix: "correct the stale or static neighbour entry (ARP) at the sender or its router: see `ip neigh` there; " +
			"or another device has the same IP address",
	},
	{
		ID: WrongMACTunnel,
		Fix: "the other hosts still have the device's former address: " + reconfigure + "; if systemd has changed the address, " +
			"set MACAddressPolicy=none for the device in a .link file",
	},
})
