package cause

// The steps of explain that concern routes, addresses and neighbours.
const (
	StepNoRoute            ID = "no_route.traced"
	StepRouteRefused       ID = "no_route.refused.traced"
	StepRouteRefusedInside ID = "no_route.refused.container"
	StepNoRouteInside      ID = "no_route.container"
	StepLookupFails        ID = "no_route.lookup"
	StepNoRouteBack        ID = "no_route.reply"
	StepNoOverlayRoute     ID = "tunnel_route.traced"
	StepReplyNotTunneled   ID = "tunnel_route.reply"
	StepNoBlockRoute       ID = "no_route.block"
	StepWrongRoute         ID = "wrong_route"
	StepRuleDiverts        ID = "route_diverted.traced"
	StepOtherInterface     ID = "wrong_route.interface"
	StepNoSuchGateway      ID = "wrong_route.gateway"
	StepOtherGateway       ID = "wrong_route.reply"
	StepHostHairpin        ID = "wrong_route.hairpin"
	StepLoop               ID = "ttl_exceeded.loop.traced"
	StepRPFilter           ID = "rp_filter.traced"
	StepForwardingOff      ID = "ip_forward.traced"
	StepNotARouter         ID = "ip_forward.dropped.traced"
	StepOwnSource          ID = "martian.traced"
	StepDuplicate          ID = "duplicate_address"
	StepDuplicateClient    ID = "duplicate_address.client"
	StepAddressMissing     ID = "address_missing"
	StepMACChanged         ID = "address_missing.mac"
	StepNoGateway          ID = "container_gateway.traced"
	StepHopSilent          ID = "neighbor_failed.traced"
	StepGatewaySilent      ID = "neighbor_failed.gateway.traced"
	StepHopSilentByMask    ID = "neighbor_failed.traced.mask"
	StepHopSilentOnLink    ID = "neighbor_failed.traced.on_link"
	StepDefaultOnLink      ID = "default_route.traced"
	StepIgnoresRA          ID = "default_route.accept_ra.traced"
	StepNoBridgeRoute      ID = "container_gateway.no_route.traced"
	StepEmptyBridge        ID = "subnet_overlap.traced"
	StepOtherUplink        ID = "reply_route.traced"
	StepReplyCaptured      ID = "reply_route.predicted"
	StepNobodyThere        ID = "neighbor_failed.nobody"
	StepIgnoresARP         ID = "neighbor_failed.ignored"
	StepNeighborTable      ID = "neighbor_table"
	StepWrongMAC           ID = "wrong_mac.traced"
	StepStaleNeighbor      ID = "wrong_mac.sender"
	StepStaleOnBridge      ID = "wrong_mac.sender.bridge"
)

var _ = register([]Entry{
	{
		ID:        StepNoRoute,
		Blame:     BlameUplink,
		StepCheck: CheckRoute,
		Decision:  dropsWhat,
		Reason:    "it has no route to {destination}[down:; {down}]",
	},
	{
		ID:        StepRouteRefused,
		Blame:     BlameVacancy, // Calico discards the free addresses of its block
		StepCheck: CheckRoute,
		Decision:  dropsWhat,
		Reason:    "a route or a routing rule of the type {type} covers {destination}",
	},
	{
		ID:        StepRouteRefusedInside,
		StepCheck: CheckRoute,
		Decision:  "does not send it to {destination}",
		Reason: "a route of the container [blackhole:throws packets away (blackhole)][prohibit:forbids it (prohibit)]" +
			"[unreachable:says that it cannot be reached (unreachable)]",
	},
	{
		ID:        StepNoRouteInside,
		StepCheck: CheckRoute,
		Decision:  "does not send it to {destination}",
		Reason:    "the container has no route there",
		Fix: "attach the container to the network of that address, " +
			"or give its own network egress with `overlayctl network update NETWORK --internal=false`",
	},
	{
		ID:        StepLookupFails,
		StepCheck: CheckRoute,
		Decision:  "[host:this host ]does not send it to {destination}",
		Reason:    "{error}",
		Fix:       "see `{enter}ip route get {destination}`[host: there]",
	},
	{
		ID:        StepNoRouteBack,
		StepCheck: CheckRoute,
		Decision:  "cannot reply",
		Reason:    "{error}",
	},
	{
		ID:        StepNoOverlayRoute,
		StepCheck: CheckRoute,
		Decision:  "sends it by the default route[failed:, and no reply comes back]",
		Reason: "this host has no route to the subnet of {destination}, so the packet enters no tunnel" +
			"[!device:; this host has no VXLAN device][down:; the VXLAN device {device} is down]",
		Fix: "check the address; the program that manages the overlay writes a route for each node, so see its log, " +
			"and restart it",
	},
	{
		ID:        StepReplyNotTunneled,
		StepCheck: CheckRoute,
		Decision:  "sends the reply by {uplink}, outside the tunnel",
		Reason:    "[route:for {destination}, {route}][!route:that is where its route to {destination} leads]",
		Fix:       "see `ip route get {destination}`; " + reconfigure,
	},
	{
		ID:        StepNoBlockRoute,
		StepCheck: CheckRoute,
		Decision:  "it does not enter the overlay",
		Reason:    "this host does not know the client's block",
		Fix:       "see `overlayctl cluster status` and `ip route get {destination}` on this host",
	},
	{
		ID:        StepWrongRoute,
		StepCheck: CheckRoute,
		Decision:  sendsAway,
		Reason:    "[route:for {destination}, {route}][!route:that is where its route to {destination} leads]",
		Fix: "[!table:see `{enter}ip route get {destination}`]" +
			"[table:see `{enter}{ip} rule` and `{enter}{ip} route show table {table}`]",
	},
	{
		ID:        StepRuleDiverts,
		StepCheck: CheckRoute,
		Decision:  sendsAway,
		Reason:    "for {destination}, {route}",
	},
	{
		ID:       StepOtherInterface,
		Decision: "it leaves by {device}, which is not on this network",
		Reason:   "that is where the container's route to {destination} leads",
	},
	{
		ID:       StepNoSuchGateway,
		Decision: "sends it to the gateway {gateway}",
		Reason:   "no endpoint has that address",
		Fix:      "correct the route: see `{enter}ip route`",
	},
	{
		ID:        StepOtherGateway,
		StepCheck: CheckDoubt,
		Decision:  "sends it to the gateway {gateway}",
		Reason:    "the request did not come from there",
	},
	{
		ID:       StepHostHairpin,
		Decision: "overlayd drops the reply as source_ip_spoofed",
		Reason:   "the gateway {gateway} is a host, and hosts do not route between containers of one network",
		Fix:      "remove the gateway from the route: see `{enter}ip route get {destination}`",
	},
	{
		ID:        StepLoop,
		StepCheck: CheckRoute,
		Decision:  "gets it again and again",
		Reason:    "the routes to {destination} form a loop",
	},
	{
		ID:        StepRPFilter,
		StepCheck: CheckRPFilter,
		Decision:  "[who:{who} ]drops {what}",
		Reason: "it comes in on {device}, [back:the route back to {source} uses {back}, and rp_filter is strict]" +
			"[!back:there is no route back to {source}, and rp_filter is on]",
	},
	{
		ID:        StepForwardingOff,
		StepCheck: CheckForward,
		Decision:  dropsWhat,
		Reason:    "IP forwarding is off for {device} (sysctl {key}), and {destination} is not an address of this host",
	},
	{
		ID:        StepNotARouter,
		StepCheck: CheckAddress,
		Decision:  dropsWhat,
		Reason:    "it does not have the address {destination}, and does not forward ({key})",
	},
	{
		ID:        StepOwnSource,
		StepCheck: CheckAddress,
		Decision:  dropsWhat,
		Reason:    "its source {source} is also the address of {device} here",
	},
	{
		ID:        StepDuplicate,
		StepCheck: CheckAddress,
		Decision:  "it never leaves",
		Reason:    "both have the address {address}",
		Fix:       "remove it here: see `{enter}ip address`",
	},
	{
		ID:        StepDuplicateClient,
		StepCheck: CheckRoute,
		Decision:  "keeps it",
		Reason:    "it has the client's address {address} itself",
	},
	{
		ID:        StepAddressMissing,
		StepCheck: CheckAddress,
		Decision:  "the container does not take it",
		Reason:    "its interface {device} does not have the address {address}",
		Fix: "[!floating:run `{enter}ip addr add {prefix} dev {$device}`]" +
			"[floating:see the log of the program that manages this floating address, such as keepalived]",
	},
	{
		ID:     StepMACChanged,
		Reason: "its interface {device} has the MAC address {wrong} in place of {mac}",
		Fix:    "run `{enter}ip link set {$device} address {mac}`",
	},
	{
		ID:        StepNoGateway,
		StepCheck: CheckBridge,
		Decision:  dropsWhat,
		Reason:    "the bridge {bridge} lacks the address {gateway}, which is the gateway of {container}",
	},
	{
		ID:        StepHopSilent,
		Blame:     BlameVacancy,
		StepCheck: CheckNeighbor,
		Decision:  "[what:drops {what}][!what:it does not leave this host]",
		Reason:    hopSilent,
	},
	{
		ID:        StepGatewaySilent,
		StepCheck: CheckNeighbor,
		Decision:  "[what:drops {what}][!what:it does not leave this host]",
		Reason:    hopSilent,
	},
	{
		ID: StepHopSilentByMask,
		Fix: "check that {hop} is up; if it is behind a router, the mask of {address} is too wide, or that subnet hides it: " +
			"see `{enter}ip address show dev {$device}`",
	},
	{
		ID:  StepHopSilentOnLink,
		Fix: "check that {hop} is up; if it is behind a router, that route lacks a gateway: see `{enter}ip route get {hop}`",
	},
	{
		ID:        StepDefaultOnLink,
		StepCheck: CheckNeighbor,
		Decision:  "[what:drops {what}][!what:it does not leave this host]",
		Reason:    hopSilent,
	},
	{
		ID:        StepIgnoresRA,
		StepCheck: CheckRoute,
		Decision:  dropsWhat,
		Reason: "it has no route to {destination}; {device} ignores router advertisements, " +
			"because it forwards and its accept_ra is 1",
	},
	{
		ID:        StepNoBridgeRoute,
		StepCheck: CheckRoute,
		Decision:  sendsAway,
		Reason:    "this host has no route to {subnet} on the bridge {bridge}, so {route}",
	},
	{
		ID:        StepEmptyBridge,
		StepCheck: CheckInterface,
		Decision:  dropsWhat,
		Reason: "the bridge {device} has no port that is up, " +
			"and its subnet hides any outside machine with the address {destination}",
	},
	{
		ID:        StepOtherUplink,
		StepCheck: CheckAnswer,
		Decision:  "sends the reply by {device}, but the request came in on {owner}",
		Reason:    "for {destination}, {route}; a firewall or NAT on that path may drop the reply",
		Fix: "if the client fails, route the replies through {owner}: by their source with `ip rule`, " +
			"or with CONNMARK if they come from a container",
	},
	{
		ID:        StepReplyCaptured,
		StepCheck: CheckAnswer,
		Decision:  "would send the reply by {device}, but the client connects to an address of {owner}",
		Reason:    "for {destination}, {route}; a VPN loses such replies, unless the client is behind it or a firewall mark exempts them",
		Fix: "add --send on this host to watch the client's packets; if they come in on {owner}, route the replies through it: " +
			"by their source with `ip rule`, or with CONNMARK if they come from a container",
	},
	{
		ID:        StepNobodyThere,
		Blame:     BlameVacancy,
		StepCheck: CheckNeighbor,
		Decision:  dropsWhat,
		Reason:    "no device behind {device} has the address {destination}",
	},
	{
		ID:        StepIgnoresARP,
		StepCheck: CheckNeighbor,
		Decision:  "does not answer {what}",
		Reason:    "it has the address {destination}, and the request came in on {device}",
		Fix:       "see `{enter}sysctl -a -r 'arp_ignore|arp_filter'`, and whether the device has the flag NOARP",
	},
	{
		ID:        StepNeighborTable,
		StepCheck: CheckNeighbor,
		Decision:  dropsWhat,
		Reason:    "{meaning}",
		Fix:       "raise the sysctls net.ipv4.neigh.default.gc_thresh2 and gc_thresh3",
	},
	{
		ID:        StepWrongMAC,
		StepCheck: CheckNeighbor,
		Decision:  dropsWhat,
		Reason:    "it is for the MAC address {wrong}, but {device} has {mac}",
	},
	{
		ID:        StepStaleNeighbor,
		StepCheck: CheckNeighbor,
		Decision:  "sends it to the MAC address {wrong}, but {hop} has {mac}",
		Reason:    "[static:the container has a static neighbour entry][!static:its neighbour cache entry is stale]",
		Fix:       "run `{enter}ip neigh del {hop} dev {$device}`",
	},
	{
		ID:       StepStaleOnBridge,
		Decision: "sends {what} to the MAC address {wrong}, but {hop} has {mac}",
		Reason:   "its neighbour entry for that next hop is [static:static and wrong][!static:stale], so the frame is lost on {bridge}",
		Fix: "run `{enter}ip neigh del {hop} dev {$device}`" +
			"[own:; a bridge changes its MAC address with its ports, unless you set one: " +
			"`{enter_bridge}ip link set {$bridge} address {mac}`]",
	},
})
