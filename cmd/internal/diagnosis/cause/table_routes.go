package cause

// The causes that concern routes that differ from what containers need.
const (
	DefaultRoute          ID = "default_route"
	DefaultRouteNoCarrier ID = "default_route.no_carrier"
	DefaultRouteAcceptRA  ID = "default_route.accept_ra"
	ContainerRoute        ID = "container_route"
	ReplyRoute            ID = "reply_route"
	ReplyRouteHost        ID = "reply_route.host"
	ForgottenConnections  ID = "forgotten_connections"
)

var _ = register([]Entry{
	{
		ID:       DefaultRoute,
		Severity: loss,
		Problem: "the host's default route leaves by {device}, which is no uplink: {route}[hidden:; " +
			"it hides the default route via {hidden}]",
		Effect: "the host and its containers reach nothing beyond their own subnets",
		Fix: "run `ip[six: -6] route del default dev {$device}`; then keep the network manager (ConnMan, dhcpcd, " +
			"NetworkManager or systemd-networkd) from managing the devices of containers",
	},
	{
		ID:   DefaultRouteNoCarrier,
		Harm: HarmsDevice,
		Problem: "the host's default route leaves by {device}, which has no carrier: {route}[hidden:; " +
			"it hides the default route via {hidden}]",
		Fix: "connect the device, or run `ip[six: -6] route del default dev {$device}`",
	},
	{
		ID: DefaultRouteAcceptRA,
		Problem: "the host has no default route for IPv6: {device} ignores router advertisements, " +
			"because it forwards and its accept_ra is 1",
		Effect: "the host and its containers reach nothing beyond their own subnets by IPv6",
		Fix:    "{sysctl}; the route returns with the next advertisement",
	},
	{
		ID:       ContainerRoute,
		Severity: loss,
		Problem:  "{containers}: the host sends their packets by the route {route}, and not to their bridge {bridge}",
		Effect:   "they get no replies from the host or from outside",
		Fix: "if that route is stale, run `ip route del {prefix} dev {$device}`; " +
			"otherwise give the containers' network a subnet that is not in use",
	},
	{
		ID:       ReplyRoute,
		Severity: loss,
		Problem: "connections from {remote} to {address} port {ports} stay half open: " +
			"their SYN is for an address of {owner}, and the reply leaves by {device}",
		Effect: "the clients time out, because a firewall or NAT on the other path drops the replies",
		Fix: "route the replies by their source: `{enter}ip rule add from {address} table 100`, " +
			"with a default route through {owner} in that table",
	},
	{
		ID:       ReplyRouteHost,
		Severity: risk,
		Problem: "connections from {remote} to {address} port {ports} stay half open, and the host has several uplinks: " +
			"its route back is {route}",
		Effect: "if the requests come in by another uplink, the clients do not get the replies",
		Fix: "run `overlayctl explain {remote} {server}` while the client tries; " +
			"if the devices differ, mark such connections with CONNMARK, and route the mark back by `ip rule`",
	},
	{
		ID:       ForgottenConnections,
		Severity: loss,
		Problem: "{stuck} TCP connections[process: of {process}] to {remote} port {ports} were idle for {idle} or more, " +
			"and now their small requests get no acknowledgement; a new connection gets an answer, so a firewall, " +
			"NAT or load balancer has probably forgotten them",
		Effect: "the first request on an idle connection hangs",
		Fix: "turn on TCP keepalives with an interval below that device's idle timeout, or close idle connections earlier; " +
			"or raise the timeout, which is 15 min for IPVS and for a Swarm's service addresses",
	},
})
