package cause

// The causes that concern the daemon and its networks.
const (
	DaemonDown          ID = "daemon_down"
	Feature             ID = "feature"
	Network             ID = "network"
	NetworkFull         ID = "network_full"
	NetworkFullBlocks   ID = "network_full.blocks"
	NetworkFullOwnBlock ID = "network_full.own_block"
	Resolver            ID = "resolver"
	ResolverDrops       ID = "resolver.drops"
	ResolverFails       ID = "resolver.fails"
	VTEPDrop            ID = "vtep_drop"
	SourceIPSpoofed     ID = "source_ip_spoofed"
)

var _ = register([]Entry{
	{
		ID:       DaemonDown,
		Severity: loss,
		Problem:  "overlayd is set up on this host, but does not answer at {socket}",
		Effect:   withoutDaemon,
		Fix:      "run `systemctl start overlayd`; `journalctl -u overlayd` says why it has stopped",
		PodFix:   "see the log of the container daemon in this node's overlayd pod",
	},
	{
		ID:       Feature,
		Severity: notice,
		Problem:  "the feature {feature} does not work everywhere: {reason}",
		Effect:   "throughput is lower",
	},
	{
		ID:       Network,
		Severity: loss,
		Problem:  "network {network}: something has changed it, and overlayd cannot repair that: {problem}",
		Effect:   "its containers on this host may be cut off",
		Fix:      "see the log of overlayd; it tries again",
	},
	{
		ID:       NetworkFull,
		Severity: risk,
		Problem: "network {network} is [free:nearly ]full: [free:{free}][!free:none] of the {size} addresses from {first} to {last} " +
			"are free[reserved:; {reserved} are reserved by --allow-address or for the blocks of hosts][gateways:; " +
			"the hosts' gateway interfaces have {gateways}]",
		Effect: "[free:soon ]no further container can start on it",
		Fix: "[reserved:narrow those ranges with `overlayctl endpoint update --allow-address`; or ]" +
			"[!docker:remove containers that are not needed (`overlayctl endpoint ls {$network}`), " +
			"or move to a network with a larger subnet than {subnet}][docker:remove containers and services that are not needed, " +
			"or create the Docker network again with a larger --subnet than {subnet}]",
	},
	{
		ID:      NetworkFullBlocks,
		Problem: "network {network} is [free:nearly ]full: [free:{free}][!free:none] of the {size} blocks of {subnet} are free",
		Effect:  "[free:soon ]no further host can have containers on it",
		Fix:     "remove nodes that are gone with `overlayctl node rm`, or move to a network with a larger subnet",
	},
	{
		ID: NetworkFullOwnBlock,
		Problem: "this host's block of network {network} is [free:nearly ]full: [free:{free}]" +
			"[!free:none] of the {size} addresses from {first} to {last} are free",
		Effect: "[free:soon ]no further container can start on it on this host",
		Fix: "{leases} has a file for each address, with its container's ID: remove those of containers that no longer exist; " +
			"otherwise move containers to other hosts, or give this host a larger block",
	},
	{
		ID:       Resolver,
		Severity: risk,
		Check:    CheckNames,
		Problem:  "the upstream DNS server {server} drops or delays queries: of {queries} in the last 30 s, {counts}",
		Effect:   "lookups of outside names in containers are slow",
		Fix: localCache + "[!cache:look for a limit on queries or packets at that server and on the way to it, as clouds have; " +
			"add a cache on this host, or another server in /etc/resolv.conf]",
	},
	{
		ID:       ResolverDrops,
		Severity: loss,
		Problem:  "the upstream DNS server {server} drops queries: of {queries} in the last 30 s, {counts}",
		Effect:   "some lookups of outside names in containers fail after 5 s",
	},
	{
		ID:      ResolverFails,
		Problem: "the upstream DNS server {server} fails queries: of {queries} in the last 30 s, {counts}",
		Effect:  "lookups of outside names in containers fail, unless another server answers them",
		Fix: localCache + "[!cache:read that server's log, and try a failing name with `dig @{server} NAME`; " +
			"or use another server in /etc/resolv.conf]",
	},
	{
		ID:       VTEPDrop,
		Severity: loss,
		Problem: "[one:a frame][!one:{count} frames][from: from {from}][to: to {to}] [one:was]" +
			"[!one:were] dropped as {reason}[network: on network {network}]: {meaning}",
		Fix: "{advice}",
	},
	{
		ID:       SourceIPSpoofed,
		Severity: risk,
		Problem:  "{container} sends from {address}, which is not registered for it, so overlayd dropped {packets}",
		Effect:   blockedOnPurpose,
		Fix: "let it send from its own address; permit a floating address with `overlayctl endpoint update --allow-address`, " +
			"or a gateway with `--router`",
	},
})
