package cause

// The causes that concern the paths to overlayd's peers.
const (
	NodeDown               ID = "node_down"
	NodeDownStopped        ID = "node_down.stopped"
	NodeDownHung           ID = "node_down.hung"
	NodeDownRejected       ID = "node_down.rejected"
	NodeDownFiltered       ID = "node_down.filtered"
	NodeDownLeader         ID = "node_down.leader"
	NodeDownGossip         ID = "node_down.gossip"
	NodeDownGossipFirewall ID = "node_down.gossip.firewall"
	VXLANPort              ID = "vxlan_port"
	VXLANPortDiffers       ID = "vxlan_port.differs"
	VXLANPortFirewall      ID = "vxlan_port.firewall"
	VXLANPortIPsec         ID = "vxlan_port.ipsec"
	ControlPort            ID = "control_port"
	ControlPortFirewall    ID = "control_port.firewall"
	PeerProblem            ID = "peer.problem"
	PeerSilent             ID = "peer_silent"
	PeerUndecided          ID = "peer_silent.undecided"
	OutsideUnderlay        ID = "outside_underlay"
	Underlay               ID = "underlay"
	UnderlayNoAddress      ID = "underlay.no_address"
	UnderlayDeviceDown     ID = "underlay.device_down"
	UnderlayNoCarrier      ID = "underlay.no_carrier"
	UnderlayDiverted       ID = "underlay.diverted"
	UnderlayByRule         ID = "underlay.rule"
	UnderlayWideMask       ID = "underlay.wide_mask"
	UnderlayStaticNeighbor ID = "underlay.static_neighbor"
	UnderlayGateway        ID = "underlay.gateway"
	RPFilterPeer           ID = "rp_filter.peer"
	NAT                    ID = "nat"
	NATPeer                ID = "nat.peer"
	NATNoPath              ID = "nat.no_path"
	Relayed                ID = "relayed"
	UDPBlocked             ID = "udp_blocked"
	UDPBlockedFirewall     ID = "udp_blocked.firewall"
	PathLoss               ID = "path_loss"
	PathLossFirewall       ID = "path_loss.firewall"
	PathLossQdisc          ID = "path_loss.qdisc"
	PathDead               ID = "path_dead"
	VXLANEaten             ID = "vxlan_eaten"
	VXLANEatenLarge        ID = "vxlan_eaten.large"
	PathBack               ID = "path_back"
	Detour                 ID = "detour"
	ICMPFiltered           ID = "icmp_filtered"
	ICMPFilteredFirewall   ID = "icmp_filtered.firewall"
	PathNarrowPeer         ID = "path_narrow.peer"
)

var _ = register([]Entry{
	{
		ID:       NodeDown,
		Severity: loss,
		Problem:  "{down}: neither ping nor overlayd's ports get an answer",
		Effect:   cutOff,
		Fix: "check that the host is up and connected, and run `overlayctl doctor` on it; " +
			"if it has a new address, run `overlayctl cluster locate ADDRESS`; `overlayctl node rm` removes a node that is gone",
		PodFix: "check that the host is up and connected; `kubectl delete node` removes a node that is gone",
	},
	{
		ID:      NodeDownStopped,
		Problem: "overlayd does not run: the host refuses TCP port {control_port}, and path probes get no answer",
		Effect:  withoutDaemon,
		Fix: "run `systemctl start overlayd` there; if it runs already, " +
			"`overlayctl doctor` there looks for a rule that rejects its ports",
		PodFix: "see the state and the log of that node's overlayd pod; if it runs, " +
			"`overlayctl doctor` in it looks for a rule that rejects its ports",
	},
	{
		ID:      NodeDownHung,
		Problem: "overlayd hangs: TCP port {control_port} is open, but requests and path probes get no answer",
		Effect:  withoutDaemon,
		Fix:     "read its log and check the load of the host, then run `systemctl restart overlayd` there",
		PodFix:  "read the log of that node's overlayd pod and check the load of the host, then delete the pod",
	},
	{
		ID:      NodeDownRejected,
		Problem: "overlayd runs, but a firewall rejects its ports for {peers}",
		Fix:     "open them in the firewall between the hosts",
	},
	{
		ID:      NodeDownFiltered,
		Problem: "ping works between it and {peers}, but a firewall closes overlayd's ports",
		Fix: "open UDP port {port}, TCP port {control_port}, and port {gossip_port} for both, between the nodes only; " +
			"`overlayctl doctor` on a host names the rule if it is there",
	},
	{
		ID:      NodeDownLeader,
		Problem: "the network between it and {peers} is down, though a majority of the managers still reaches the leader {leader}",
		Fix:     "check the routes and the firewalls between these hosts; `overlayctl doctor --cluster` names a rule on either of them",
	},
	{
		ID:      NodeDownGossip,
		Problem: "gossip does not reach {peers}, though overlayd runs there",
		Effect:  "the nodes consider each other down, and DNS omits their containers",
		Fix:     "open port {gossip_port} for UDP and TCP between the hosts; after an outage, gossip needs up to a minute to recover",
	},
	{
		ID:      NodeDownGossipFirewall,
		Problem: ownFirewall,
		Fix:     openForPeers,
	},
	{
		ID:       VXLANPort,
		Severity: loss,
		Problem:  "UDP port {port} is closed {direction} {peers}, though the hosts reach each other on other ports",
		Effect:   cutOff,
		Fix: "open UDP port {port} for any source port of the other nodes, " +
			"in the security group or the firewall in front of the host{unexamined}; " +
			"if the network reserves that port, set another underlay.port on all hosts",
	},
	{
		ID:      VXLANPortDiffers,
		Problem: "it and {peers} use different UDP ports for VXLAN: {low} and {high}",
		Fix:     "set underlay.port to the cluster's port on the host that differs, and restart overlayd there",
	},
	{
		ID:      VXLANPortFirewall,
		Problem: ownFirewall,
		Fix:     openForPeers,
	},
	{
		ID:      VXLANPortIPsec,
		Problem: "its IPsec policy blocks VXLAN, or has no security association",
		Fix:     "delete the policy, or bring up the tunnel: see `ip xfrm policy` and `ip xfrm state`",
	},
	{
		ID:       ControlPort,
		Severity: risk,
		Problem:  "TCP port {control_port} is closed between it and {peers}, though VXLAN works",
		Effect:   "changes, keys of encrypted networks and the requests of doctor and explain may not get through",
		Fix: "open TCP port {control_port} for the other nodes in the firewalls; " +
			"`overlayctl doctor` on a host names the rule if it is there",
	},
	{
		ID:      ControlPortFirewall,
		Problem: ownFirewall,
		Fix:     openForPeers,
	},
	{
		ID:       PeerProblem,
		Severity: loss,
		Problem:  "{peers}: {problem}",
		Effect:   cutOff,
		Fix:      "see `overlayctl peers`",
	},
	{
		ID:       PeerSilent,
		Severity: risk,
		Problem:  "{peers}: packets were sent there, and nothing has ever come back",
		Effect:   "containers behind it may be unreachable",
		Fix:      "check that it runs, that it has this host among its peers, and that UDP port {port} is open between them",
	},
	{
		ID:       PeerUndecided,
		Severity: risk,
		Problem:  "{peers}: no test packet has come back, and the path probes have not timed out yet",
		Effect:   "it is unknown whether containers reach each other over that path",
		Fix:      "run doctor again; if the finding stays, look for a full uplink or a busy host, and check that UDP port {port} is open",
	},
	{
		ID:       OutsideUnderlay,
		Severity: loss,
		Problem:  "{problem}",
		Effect:   cutOff,
		Fix:      "{commands}",
	},
	{
		ID:       Underlay,
		Severity: loss,
		Check:    CheckPeer,
		Problem:  "it has no usable route to {peers}[tunnel:, where {tunnel} sends VXLAN]",
		Effect:   cutOff,
		Fix:      "add the route, or delete the blackhole, unreachable or prohibit entry: see `ip route` and `ip rule`",
	},
	{
		ID:      UnderlayNoAddress,
		Problem: "no device has its underlay address {address}",
		Fix:     "add the address again, or check the DHCP client",
	},
	{
		ID:      UnderlayDeviceDown,
		Problem: "its device {device} is down",
		Fix:     "run `ip link set {$device} up`, and restore its routes",
	},
	{
		ID:      UnderlayNoCarrier,
		Problem: "its device {device} has no carrier",
		Fix:     "check the cable, the switch port or the virtual interface",
	},
	{
		ID:      UnderlayDiverted,
		Problem: "it routes to {peers} by {device}, although its own address {address} on {home} is in that subnet",
		Fix:     "remove the route or the rule that leads there: see `ip route get` for that address, `ip rule` and `ip address`",
	},
	{
		ID:      UnderlayByRule,
		Problem: "a routing rule sends its VXLAN for {peers} to {hop} on {device}, unlike its other packets, and no answer comes",
		Fix:     "see `ip rule` for a rule that matches UDP or port {port}; remove it, or repair the path that it selects",
	},
	{
		ID: UnderlayWideMask,
		Problem: "it takes {peers} to be on the link of {device}, by the route to {route}, and gets no ARP or ND reply there; " +
			"its own address {address} is in another subnet",
		Fix: "correct the prefix length of the address that this route comes from, or delete the route: " +
			"see `ip route get` for that address, `ip rule` and `ip address`",
	},
	{
		ID:      UnderlayStaticNeighbor,
		Problem: "it has a static neighbour entry for {hop}, and nothing answers at its MAC address {mac}",
		Fix:     "if that machine is up, run `ip neigh del {hop} dev {$device}`",
	},
	{
		ID:      UnderlayGateway,
		Problem: "its route to {peers} leads to the gateway {hop}, which does not answer ARP or ND",
		Fix:     "correct the route (`ip route`), or repair the gateway",
	},
	{
		ID: RPFilterPeer,
		Problem: "{peers}: nothing comes from it, and this host drops packets by rp_filter, " +
			"because the route back to their source uses another device",
		Effect: cutOff,
		Fix:    "[sysctl:make the routes symmetric, or {sysctl}][!sysctl:{advice}; put the sysctl into a file in /etc/sysctl.d too]",
	},
	{
		ID:       NAT,
		Severity: loss,
		Problem:  "it is behind NAT: a manager sees it as {router}, and cannot connect to it",
		Effect:   cutOff,
		Fix: "if it is a worker, run `overlayctl node update --behind-nat` there; " +
			"or forward UDP port {port}, TCP port {control_port}, and port {gossip_port} for both from {router} to that host, " +
			"and run `overlayctl node update --advertise {router}` there",
	},
	{
		ID:      NATPeer,
		Problem: "it seems to be behind NAT: its probes come from {router}, which it does not advertise, and nothing reaches it",
	},
	{
		ID:      NATNoPath,
		Problem: "it is behind NAT, and has neither a direct path to {node} nor one through a relay",
		Fix: "let it send UDP to port {port} of the relays, and open that port there; " +
			"if `overlayctl node inspect` shows no relay, run `overlayctl node update --relay on NODE` for a node that both can reach",
	},
	{
		ID:       Relayed,
		Severity: risk,
		Problem:  "{path} does not work, so {relay} relays the traffic: {reason}",
		Effect:   "traffic between these hosts is slower, and depends on a relay",
		Fix:      "open UDP port {port} between the hosts, or repair the route; `overlayctl peers` shows each address",
	},
	{
		ID:       UDPBlocked,
		Severity: risk,
		Problem:  "{path} does not pass UDP port {port}, so a TLS connection carries the traffic",
		Effect:   "this traffic is slower, and one lost packet delays all of it",
		Fix: "let the node send UDP to port {port} of the hubs and get their replies: " +
			"check its router, the firewalls of both hosts, and the security groups of a cloud",
	},
	{
		ID:      UDPBlockedFirewall,
		Problem: ownFirewall + "; a TLS connection carries the traffic with {peers}",
		Fix:     openForPeers,
	},
	{
		ID:       PathLoss,
		Severity: loss,
		Problem:  pathLoses,
		Effect:   "connections between its containers and those of {peers} stall and slow down",
		Fix: "look for errors and drops in `ip -s link` and `tc -s qdisc` on the host, " +
			"and for a full link or a rate limit on UDP; `mtr --udp` finds the hop",
	},
	{
		ID:      PathLossFirewall,
		Problem: pathLoses + ": its own firewall drops by rate or by chance, at {rule}",
		Fix:     "exempt VXLAN: {commands}",
	},
	{
		ID:      PathLossQdisc,
		Problem: pathLoses + ": the {qdisc} qdisc of {device} has dropped {drops} packets",
		Fix:     "change or delete it: see `tc -s qdisc show dev {$device}`",
	},
	{
		ID:       PathDead,
		Severity: risk,
		Problem:  "{path} loses all packets from {dead} of {ports} source ports ({percent} %): one of several equal paths is dead",
		Effect:   "overlayd has moved its flows to the other ports, but other connections between the hosts may fail",
		Fix: "repair the dead next hop of the multipath route or the dead member of the bond, " +
			"or remove a rule that filters by source port",
	},
	{
		ID:       VXLANEaten,
		Severity: loss,
		Problem:  "{path} carries datagrams to UDP port {port}, but not those that hold VXLAN",
		Effect:   cutOff,
		Fix:      "a device on the path intercepts VXLAN: allow it there, or set another underlay.port on all hosts",
	},
	{
		ID:      VXLANEatenLarge,
		Problem: "{path} loses VXLAN of {size} bytes, but no other datagrams of that size",
		Effect:  "large transfers between its containers and those of {peers} hang",
		Fix:     "look for a device on the path that counts VXLAN headers towards its MTU, and raise that MTU",
	},
	{
		ID:       PathBack,
		Severity: notice,
		Problem:  "{peers}: packets of {size} bytes get there, but do not come back",
		Effect:   "overlayd there sends smaller ones",
		Fix:      "see `overlayctl mtu` on that host",
	},
	{
		ID:       Detour,
		Severity: notice,
		Problem: "{peers} is on the subnet of this host, but does not answer there, at {direct}: " +
			"packets go to its address {routed}, through a router",
		Effect: "traffic between these hosts is slower, and fails with the router",
		Fix:    "open UDP port {port} between {local} and {direct}, such as in the security group of the subnet",
	},
	{
		ID:       ICMPFiltered,
		Severity: risk,
		Problem:  "{path} carries packets of {size} bytes, of the {mtu} that {device} sends, and no router says so: ICMP is filtered",
		Effect:   "overlayd sends smaller packets, but large transfers of other programs between these hosts hang",
		Fix: "compare the MTUs of the hosts and their switch ports; let ICMP type 3 (ICMPv6 type 2) pass on the way, " +
			"or set the size in the sender's route: on {node}, {commands}",
	},
	{
		ID:      ICMPFilteredFirewall,
		Problem: "its own firewall drops packets by their length, at {rule}",
		Effect:  "overlayd sends smaller packets between it and {peers}",
		Fix:     "exempt VXLAN: {commands}",
	},
	{
		ID:       PathNarrowPeer,
		Severity: notice,
		Problem:  "{path} carries packets of {size} bytes, of the {mtu} that {device} sends",
		Effect:   "overlayd sends smaller packets, and networks have a smaller MTU",
		Fix:      "no action is needed; if the path should carry more, raise the MTU of its narrowest link",
	},
})
