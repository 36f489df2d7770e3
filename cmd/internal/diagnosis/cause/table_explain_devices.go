package cause

// The steps of explain that concern devices, bridges and other programs' tunnels.
const (
	StepDeviceDown       ID = "container_link.traced"
	StepNoCarrier        ID = "container_link.carrier"
	StepInterfaceDown    ID = "container_link.set_down"
	StepNotAPort         ID = "container_link.detached.traced"
	StepNoBridge         ID = "container_link.no_bridge"
	StepPortBlocked      ID = "container_link.blocked.traced"
	StepOnlyLoopback     ID = "no_interface"
	StepOwnerRestarted   ID = "no_interface.shared"
	StepBridge           ID = "bridge_drop"
	StepBridgeHairpin    ID = "bridge_drop.hairpin"
	StepBridgeIsolated   ID = "bridge_drop.isolated"
	StepBridgeNoPort     ID = "bridge_drop.no_port"
	StepBridgeUnknownMAC ID = "bridge_drop.no_port.mac"
	StepTooBig           ID = "too_big.traced"
	StepBeyondVeth       ID = "uplink_veth"
	StepXDP              ID = "filter_drop.xdp.traced"
	StepTCFilter         ID = "filter_drop.traced"
	StepQdisc            ID = "qdisc_drop.traced"
	StepQdiscPings       ID = "qdisc_drop.traced.pings"
	StepChecksum         ID = "bad_checksum.traced"
	StepKernel           ID = "unexplained.traced"
	StepNoProxyEntry     ID = "neighbor_failed.overlay.traced"
	StepNoTunnelNeighbor ID = "tunnel_neighbor.traced"
	StepNoFDBEntry       ID = "tunnel_fdb.traced"
	StepOtherVTEP        ID = "tunnel_fdb.reply"
	StepVTEPSilent       ID = "tunnel_remote.traced"
	StepClonedMAC        ID = "tunnel_mac.traced"
	StepTunnelSource     ID = "tunnel_address.traced"
	StepTunnelDown       ID = "tunnel_down.traced"
	StepVXLANHeader      ID = "vxlan_drop.traced"
	StepVXLANPort        ID = "vxlan_drop.port.traced"
	StepVNI              ID = "vxlan_drop.vni.traced"
	StepIPsecBlocks      ID = "ipsec_drop.blocked.traced"
	StepIPsecNoState     ID = "ipsec_drop.no_state.traced"
)

var _ = register([]Entry{
	{
		ID:        StepOnlyLoopback,
		StepCheck: CheckInterface,
		Decision:  "has no interface to send it by",
		Reason:    "its network namespace has only lo",
		Fix:       "attach it to a network",
	},
	{
		ID:     StepOwnerRestarted,
		Reason: "it shares the network of {owner}, which has stopped or restarted since, and has left it with only lo",
		Fix:    "while {owner} runs, run `docker restart {$container}`; if {owner} was recreated, recreate {container} too",
	},
	{
		ID:        StepDeviceDown,
		StepCheck: CheckInterface,
		Decision:  dropsWhat,
		Reason:    "the device {device}[owner: of {owner}] is down",
	},
	{
		ID:        StepNoCarrier,
		StepCheck: CheckInterface,
		Decision:  dropsWhat,
		Reason:    "the device {device}[owner: of {owner}] has no carrier",
		Fix:       "see `{enter}ip link show {$device}`, and its other end",
	},
	{
		ID:        StepInterfaceDown,
		StepCheck: CheckInterface,
		Decision:  "its interface {device} passes nothing",
		Reason:    "it was set down",
	},
	{
		ID:        StepNotAPort,
		StepCheck: CheckBridge,
		Decision:  dropsWhat,
		Reason:    "{device}, the veth of {container}, is not a port of the bridge {bridge}",
	},
	{
		ID:        StepNoBridge,
		StepCheck: CheckBridge,
		Decision:  dropsWhat,
		Reason:    "the device {device} is not a port of any bridge, and has no address",
		Fix:       "attach it to the bridge of its network: see `{enter}ip link`",
	},
	{
		ID:        StepPortBlocked,
		StepCheck: CheckBridge,
		Decision:  dropsWhat,
		Reason:    "the port {device} of the bridge {bridge} is not forwarding",
	},
	{
		ID:        StepBridge,
		StepCheck: CheckBridge,
		Decision:  dropsWhat,
		Reason:    "the bridge {bridge} has {mac} at the port {out}, and the frame does not reach {destination} there",
		Fix:       "see `{enter}bridge -d link` for the state of the ports, `bridge vlan`, and `bridge fdb`",
	},
	{
		ID:     StepBridgeHairpin,
		Reason: "it has to leave the bridge {bridge} by {device}, the port on which it came in, and hairpin mode is off there",
		Fix:    "run `{enter}bridge link set dev {$device} hairpin on`; for Kubernetes, set hairpinMode in the CNI configuration",
	},
	{
		ID:     StepBridgeIsolated,
		Reason: "the ports {device} and {out} of the bridge {bridge} are isolated",
		Fix:    "see `{enter}bridge -d link`",
	},
	{
		ID:    StepBridgeNoPort,
		Blame: BlameVacancy,
		Reason: "the bridge {bridge} does not have the address {destination}, and none of its ports leads there" +
			"[detached:; the VXLAN device {detached} is not a port of any bridge][down:; these ports are down: {down}]",
		Fix: "check the address, and see `{enter}bridge link`[inside:; if it belongs to an outside machine, " +
			"the subnet of the bridge hides it]",
	},
	{
		ID: StepBridgeUnknownMAC,
		Reason: "the bridge {bridge} has no FDB entry for the MAC address {mac}, and none of its ports leads there" +
			"[detached:; the VXLAN device {detached} is not a port of any bridge][down:; these ports are down: {down}]",
		Fix: "compare the sender's entry in `ip neigh` with the MAC address of its next hop, and see `{enter}bridge link`",
	},
	{
		ID:        StepTooBig,
		StepCheck: CheckSize,
		Decision:  dropsWhat,
		Reason:    "it has {size} bytes, and the MTU of {device} in {owner} is {mtu}",
	},
	{
		ID:        StepBeyondVeth,
		Blame:     BlameServer,
		StepCheck: CheckPath,
		Decision:  dropsWhat,
		Reason:    "it leaves this host intact by the veth {device}, whose other end is down or has a smaller MTU",
		Fix:       "give the other end of {device} the MTU {mtu}, and set it up; `overlayctl doctor {destination}` measures the path",
	},
	{
		ID:        StepXDP,
		StepCheck: "xdp",
		Decision:  dropsWhat,
		Reason:    "{device} of {owner} has an XDP program, and nothing comes out of it",
	},
	{
		ID:        StepTCFilter,
		StepCheck: "tc",
		Decision:  dropsWhat,
		Reason:    "{meaning}",
	},
	{
		ID:        StepQdisc,
		StepCheck: "tc",
		Decision:  dropsWhat,
		Reason:    "{meaning}",
	},
	{
		ID:        StepQdiscPings,
		StepCheck: CheckLoss,
		Decision:  "a queue drops full-size pings",
	},
	{
		ID:        StepChecksum,
		StepCheck: "checksum",
		Decision:  dropsWhat,
		Reason:    "{meaning}; its sender is {source}",
	},
	{
		ID:        StepKernel,
		StepCheck: "kernel",
		Decision:  dropsWhat,
		Reason:    "{meaning}",
		Fix:       "watch `{enter}nstat` while the client tries",
	},
	{
		ID:        StepNoProxyEntry,
		Blame:     BlameVacancy,
		StepCheck: CheckNeighbor,
		Decision:  dropsWhat,
		Reason: "the VXLAN device {device} answers from its neighbour table, which has no entry for {destination}; " +
			"[vteps:its FDB has the VTEPs {vteps}][!vteps:its FDB has no VTEP at all]" +
			"[swarm:; Swarm nodes exchange these entries at the addresses that they advertise (--advertise-addr), " +
			"so this host has to reach the Node Address in `docker info` on the other node]",
	},
	{
		ID:        StepNoTunnelNeighbor,
		StepCheck: CheckNeighbor,
		Decision:  dropsWhat,
		Reason: "the VXLAN device {device} has no neighbour entry for {destination}, " +
			"and no default FDB entry by which to flood the request",
	},
	{
		ID:        StepNoFDBEntry,
		StepCheck: "fdb",
		Decision:  dropsWhat,
		Reason:    "the VXLAN device {device} has no FDB entry for {mac}, so it knows no VTEP to send it to",
	},
	{
		ID:        StepOtherVTEP,
		StepCheck: "fdb",
		Decision:  "sends the reply to the VTEP {vtep}",
		Reason:    "the request came from {source}; unless NAT joins the two addresses, the FDB entry for {mac} is stale",
	},
	{
		ID:        StepVTEPSilent,
		StepCheck: CheckNeighbor,
		Decision:  "the VTEP does not answer, so {what} is not sent",
		Reason:    hopSilent,
	},
	{
		ID:        StepClonedMAC,
		StepCheck: "fdb",
		Decision:  dropsWhat,
		Reason:    "{meaning}; that MAC address is {mac}",
	},
	{
		ID:        StepTunnelSource,
		StepCheck: CheckAddress,
		Decision:  dropsWhat,
		Reason:    "the VXLAN device sends from {source}, which is not an address of this host",
	},
	{
		ID:        StepTunnelDown,
		StepCheck: CheckInterface,
		Decision:  dropsWhat,
		Reason:    "the VXLAN device {device} is down",
	},
	{
		ID:        StepVXLANHeader,
		StepCheck: "kernel",
		Decision:  dropsWhat,
		Reason:    "{meaning}",
	},
	{
		ID:        StepVXLANPort,
		StepCheck: "vxlan_port",
		Decision:  dropsWhat,
		Reason:    "nothing listens on UDP port {port}; [devices:{devices}][!devices:it has no VXLAN device]",
	},
	{
		ID:        StepVNI,
		StepCheck: "vni",
		Decision:  dropsWhat,
		Reason:    "no VXLAN device has VNI {vni} on UDP port {port}; [devices:{devices}][!devices:it has no VXLAN device]",
	},
	{
		ID:        StepIPsecBlocks,
		StepCheck: "ipsec",
		Decision:  dropsWhat,
		Reason:    "an IPsec policy blocks it, or requires encryption that it lacks",
	},
	{
		ID:        StepIPsecNoState,
		StepCheck: "ipsec",
		Decision:  dropsWhat,
		Reason:    "an IPsec policy requires encryption, and no state has a key for it",
	},
})
