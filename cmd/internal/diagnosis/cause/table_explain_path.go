package cause

// The steps of explain that concern the path between hosts.
const (
	StepICMPError         ID = "icmp_error"
	StepICMPClosed        ID = "icmp_error.port"
	StepICMPRejected      ID = "icmp_error.rejected"
	StepICMPIncomplete    ID = "icmp_error.reassembly"
	StepICMPExpired       ID = "ttl_exceeded.reported"
	StepVXLANRefused      ID = "vxlan_port.refused.traced"
	StepFirstDropped      ID = "first_attempt"
	StepRandomLoss        ID = "path_loss.pings"
	StepUnderlayLoss      ID = "path_loss.traced"
	StepLargeLost         ID = "large_lost"
	StepLargeLostHere     ID = "large_lost.here"
	StepLargeLostTunneled ID = "large_lost.underlay"
	StepLargeLostOutside  ID = "large_lost.path"
	StepLargeLostOverlay  ID = "large_lost.overlayd"
	StepLargePingsLost    ID = "large_lost.pings"
	StepLargeUnfit        ID = "large_lost.predicted"
	StepPeerUnreachable   ID = "peer_unreachable"
	StepPeerRejects       ID = "peer_unreachable.icmp"
	StepProbesLost        ID = "peer_unreachable.probes"
	StepOneWay            ID = "peer_unreachable.probes.reply"
	StepPeerSilent        ID = "peer_unreachable.silent"
	StepVXLANEaten        ID = "vxlan_eaten.traced"
	StepLargeVXLANEaten   ID = "vxlan_eaten.large.traced"
	StepWrongHost         ID = "wrong_host"
)

var _ = register([]Entry{
	{
		ID:        StepICMPError,
		StepCheck: CheckPath,
		Decision:  refuses,
		Reason:    sentICMP + ": it has no route to {destination}, the next hop does not answer, or a firewall rejects the packet",
		Fix:       "on {sender}, see `ip route get {destination}`, `ip neigh` and its firewall",
	},
	{
		ID:        StepICMPClosed,
		StepCheck: CheckListen,
		Reason:    sentICMP + ": nothing listens on UDP port {port} there, or a firewall rejects the packet",
		Fix:       "on {sender}, see `ss -ulpn` and its firewall",
	},
	{
		ID:        StepICMPRejected,
		StepCheck: CheckFirewall,
		Reason:    sentICMP + "[prohibited:, so a firewall or a route there rejects it][!prohibited:, as a firewall's reject rule does]",
		Fix:       "on {sender}, see `nft list ruleset` and `iptables-save -c`",
	},
	{
		ID:     StepICMPIncomplete,
		Reason: sentICMP + ": the first fragment arrived there, and a later one did not",
		Fix:    "look for a firewall or a NAT on the path that drops fragments, or send smaller packets",
	},
	{
		ID:        StepICMPExpired,
		StepCheck: CheckPath,
		Decision:  refuses,
		Reason:    sentICMP + ": the routes to {destination} form a loop, or the TTL is too small",
	},
	{
		ID:        StepVXLANRefused,
		StepCheck: "vxlan_port",
		Decision:  refuses,
		Reason:    sentICMP + ": nothing listens on UDP port {port} there, or a firewall rejects the packet",
	},
	{
		ID:        StepFirstDropped,
		StepCheck: CheckLoss,
		Decision:  "[meaning:drops the first attempt][!meaning:has to repeat it]",
		Reason:    "[meaning:{meaning}][!meaning:the first attempt got no reply within a second]",
		Fix:       "repeat the command to see how often that happens",
	},
	{
		ID:        StepRandomLoss,
		StepCheck: CheckLoss,
		Decision:  "some pings are lost, and others of the same size pass",
		Reason:    "that is random loss, congestion or a rate limit, and not an MTU",
		Fix:       "find the hop that loses them with `mtr {destination}`, or with mtr between the hosts if they use a tunnel",
	},
	{
		ID:        StepUnderlayLoss,
		StepCheck: CheckLoss,
		Decision:  "the underlay loses {percent} % of the packets, there and back",
		Reason:    "connections stall, and some take seconds to open",
		Fix:       "`overlayctl doctor --cluster` looks for a rule, a queue or one of several equal paths that drops them",
	},
	{
		ID:        StepLargeLost,
		StepCheck: CheckSize,
		Decision:  "packets of {size} bytes are lost, and the largest that passes has {largest}",
		Reason:    "[reason:{reason}][!reason:no drop was seen]",
		Fix:       "set the MTU of the containers' network to {largest}[advice:, or {advice}]",
	},
	{
		ID:  StepLargeLostHere,
		Fix: "{advice}",
	},
	{
		ID:     StepLargeLostTunneled,
		Reason: leaveIntact + ": the path to {vtep}, or a device on that host, has a smaller MTU or drops fragments",
		Fix: "set the MTU of the containers' network to {largest}, or raise that of the underlay; " +
			"`overlayctl doctor {vtep}` measures the path and prints the commands",
	},
	{
		ID:     StepLargeLostOutside,
		Reason: leaveIntact,
		Fix:    "set the MTU of the containers' network to {largest}, or let the ICMP errors of the narrow hop pass",
	},
	{
		ID:     StepLargeLostOverlay,
		Reason: "a real one of that size got no reply",
		Fix:    "see `overlayctl mtu`; `overlayctl doctor --cluster` measures the paths again",
	},
	{
		ID:       StepLargePingsLost,
		Decision: "pings of {size} bytes are lost, and the largest that passes has {largest}",
		Reason: "[tcp:TCP segments of that size reach the server, so a firewall may drop large pings, or only the way back is narrow]" +
			"[!tcp:that is an MTU black hole or a firewall that drops large pings; the connection's own protocol could not tell which]",
		Fix: "if large transfers hang, set the MTU of the containers' network to {largest}",
	},
	{
		ID:       StepLargeUnfit,
		Decision: "packets of {size} bytes, which the container may send, do not fit the path to {peer}",
		Reason:   "small packets pass, and large transfers may hang",
		Fix:      "see `overlayctl mtu`; overlayd lowers the MTU of the container within seconds, unless the network has a fixed one",
	},
	{
		ID:        StepPeerUnreachable,
		StepCheck: CheckPath,
		Decision:  "it does not get to the other host",
		Reason:    "{problem}" + ownRoute,
		Fix:       askThere + "see `overlayctl peers`",
	},
	{
		ID:       StepPeerRejects,
		Decision: "an ICMP error refuses the VXLAN datagrams",
		Reason: "the socket reports \"{error}\", and not who has sent that: the firewall of the other host, or a device on the way" +
			ownRoute,
		Fix: askThere + "`tcpdump -ni any icmp or icmp6` on this host shows the sender",
	},
	{
		ID:       StepProbesLost,
		Decision: "it is lost on the way to the other host[peer:, or on that host]",
		Reason:   "no test packet gets there" + ownRoute,
		Fix:      askThere + openVXLAN,
	},
	{
		ID:       StepOneWay,
		Decision: "the underlay carries it, but not the reply",
		Reason:   "test packets get there, and nothing comes back",
	},
	{
		ID: StepPeerSilent,
		Decision: "[failed:a real one got no reply, and the other host answers neither test packets nor requests]" +
			"[!failed:overlayd on the other host answers neither test packets nor requests: if only the daemon is down, " +
			"the kernel there may still deliver it]",
		Reason: "[route:on this host, {route}][!route:nothing comes from there]",
		Fix:    askThere + "see whether the host is up and overlayd runs there; if so, " + openVXLAN,
	},
	{
		ID:        StepVXLANEaten,
		StepCheck: CheckPath,
		Decision:  "it is lost on the way to the other host",
		Reason:    "test packets come back, but not those that hold VXLAN",
	},
	{
		ID:        StepLargeVXLANEaten,
		StepCheck: CheckSize,
		Decision:  "the underlay carries it, but no VXLAN of full size",
		Reason:    "large transfers hang",
	},
	{
		ID:        StepWrongHost,
		StepCheck: CheckAddress,
		Decision:  "does not have the address {address}",
		Reason:    "unless NAT leads that address here, this is the wrong host",
	},
})
