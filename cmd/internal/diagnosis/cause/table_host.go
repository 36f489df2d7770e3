package cause

// The causes that concern the host's routes, firewall and tables.
const (
	ARPIgnored              ID = "arp_ignore"
	BridgeNetfilter         ID = "bridge_netfilter"
	FirewallForward         ID = "firewall_forward"
	IPForward               ID = "ip_forward"
	MasqueradeMissing       ID = "masquerade_missing"
	Masquerade              ID = "masquerade"
	MeshFilter              ID = "mesh_filter"
	RouteDiverted           ID = "route_diverted"
	SubnetOverlap           ID = "subnet_overlap"
	SubnetOverlapOverlay    ID = "subnet_overlap.overlay"
	SubnetOverlapHidden     ID = "subnet_overlap.hidden"
	ConntrackCollided       ID = "conntrack_collided"
	ConntrackCollidedChains ID = "conntrack_collided.chains"
	ConntrackCollidedUnread ID = "conntrack_collided.unread"
	ConntrackDroppedEarlier ID = "conntrack_dropped.earlier"
	ConntrackStale          ID = "conntrack_stale"
	PeerNamedNoRoute        ID = "peer.named_no_route"
	PeerNamedSilent         ID = "peer.named_silent"
)

var _ = register([]Entry{
	{
		ID:       ARPIgnored,
		Severity: loss,
		Problem:  "the host answers no ARP request on {devices}: {key} is 8",
		Effect:   "the containers behind them do not find their gateway",
		Fix:      "{sysctl}",
	},
	{
		ID:       BridgeNetfilter,
		Severity: risk,
		Problem:  "packets on the bridge {bridge} bypass iptables: br_netfilter is not loaded, or bridge-nf-call-iptables is 0",
		Effect:   "a pod does not reach a Service whose backend is on the same node, which often shows as DNS timeouts",
		Fix:      "{commands}",
	},
	{
		ID:       FirewallForward,
		Severity: loss,
		Problem:  "its firewall drops what it should forward {directions}: {rule}",
		Effect:   "the connections of containers that take this way fail",
		Fix:      "{commands}",
	},
	{
		ID:       IPForward,
		Severity: loss,
		Problem:  "IP forwarding is off on {devices}: {key} is 0",
		Effect:   "containers reach nothing beyond their own bridge",
		Fix:      "{sysctl}",
	},
	{
		ID:       MasqueradeMissing,
		Severity: risk,
		Problem:  "no NAT rule masquerades {subnet} of {bridge}",
		Effect:   "its containers get no replies from outside the host, unless the network routes that subnet here",
		Fix: "restart Docker or the CNI plugin, which writes its rules again; " +
			"a firewall reload that flushes all rules removes them, and so does \"iptables\": false in /etc/docker/daemon.json",
	},
	{
		ID:       Masquerade,
		Severity: notice,
		Problem:  "masquerade rules without random ports: {chains}",
		Effect:   "when containers open many connections to one server at once, some lose their first packet",
		Fix:      "add --random-fully to these rules",
	},
	{
		ID:       MeshFilter,
		Severity: notice,
		Problem:  "{rule} filters a Swarm's published ports differently in Docker's routing mesh and in overlayd's",
		Effect:   "other clients reach the port of a service once it is on overlayd's networks",
		Fix:      "match the published port and the client, and not {bridge} or {subnet}; `{list}` shows the rule",
	},
	{
		ID:       RouteDiverted,
		Harm:     HarmsRouted,
		Severity: loss,
		Problem:  "the routing rule {priority} sends packets for {subnets} to {device}, by table {table}",
		Effect:   "these containers get no replies from the host or from outside",
		Fix:      "{commands}; then exempt these subnets in the program that adds the rule, which often is a VPN client",
	},
	{
		ID:       SubnetOverlap,
		Harm:     HarmsSubnet,
		Severity: risk,
		Problem:  "the subnet {subnet} of the bridge {bridge} overlaps the route to {route} on {device}",
		Effect:   "packets for these addresses take only one of both devices",
		Fix: "give the network a subnet that is not in use; Docker takes them from default-address-pools in " +
			"/etc/docker/daemon.json, and a Swarm from --default-addr-pool",
	},
	{
		ID:      SubnetOverlapOverlay,
		Problem: "the subnet {subnet} of {network} overlaps {address} on the host's device {device}",
		Effect:  "its containers do not reach the machines with these addresses, and their replies to such clients are lost",
	},
	{
		ID:       SubnetOverlapHidden,
		Severity: loss,
		Problem: "{hop} is in the subnet of its interface {device}, which overlaps {address} on the host's device {uplink}; " +
			"so the kernel looked for it on {device}, and dropped {packets}",
		Effect: connectionsFail,
		Fix:    "create the container's network again with a subnet that is not in use",
	},
	{
		ID:       ConntrackCollided,
		Severity: loss,
		Problem: "connections race for SNAT ports: insert_failed has counted {total} lost packets since the boot, " +
			"and {recent} of them recently",
		Effect: "such a TCP connection waits 1 s or 3 s, and a DNS query 5 s",
		Fix: "[commands:{commands}][!commands:containers get random ports already: " +
			"look for other SNAT rules, or for a port range that is too small, in `iptables -t nat -S` and `nft list ruleset`. " +
			"If the count stops rising, no action is needed: open connections can also race once when conntrack starts or is flushed]",
	},
	{
		ID:  ConntrackCollidedChains,
		Fix: "add --random-fully to the masquerade rules in {chains}",
	},
	{
		ID:  ConntrackCollidedUnread,
		Fix: "run doctor as root: it prints the fix for each masquerade rule",
	},
	{
		ID:       ConntrackDroppedEarlier,
		Severity: notice,
		Problem:  "the conntrack table has overflowed {times} times since the boot, and is {percent} % full now",
		Effect:   "new connections failed then",
		Fix:      "unless the limit has been raised since, {sysctl}",
	},
	{
		ID:       ConntrackStale,
		Severity: loss,
		Problem: "a conntrack entry sends UDP from {client} for {service} to {actual}, which has never replied; " +
			"the NAT rules now give {targets}",
		Effect: "the flow keeps its old destination as long as the client sends from that port",
		Fix:    "run `conntrack -D -p udp --orig-dst {address} --orig-port-dst {port}`, and do so whenever the backend changes",
	},
	{
		ID:       PeerNamedNoRoute,
		Severity: loss,
		Problem:  "there is no route to {host}: {error}",
		Fix:      "check the address, and `ip route`",
	},
	{
		ID:       PeerNamedSilent,
		Severity: loss,
		Problem:  "{host} answers no probe",
		Effect:   "its path cannot be measured",
		Fix:      "check that it is up; if it filters ping, run `overlayctl doctor HOST:PORT` as root, with an open TCP port",
	},
})
