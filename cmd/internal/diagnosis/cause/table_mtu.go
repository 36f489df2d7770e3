package cause

// The causes that concern packets that are too large.
const (
	TooWide           ID = "too_wide"
	TooWideBridge     ID = "too_wide.bridge"
	TooWidePath       ID = "too_wide.path"
	TooWideBlackHole  ID = "too_wide.black_hole"
	PathNarrowNamed   ID = "path_narrow.named"
	ContainerMTU      ID = "container_mtu"
	TooBig            ID = "too_big"
	TooBigRouted      ID = "too_big.routed"
	MTUSmall          ID = "mtu_small"
	MTUFixed          ID = "mtu_fixed"
	Reassembly        ID = "reassembly"
	ReassemblyTimeout ID = "reassembly.timeout"
)

var _ = register([]Entry{
	{
		ID:       TooWide,
		Harm:     HarmsLargePackets,
		Severity: risk,
		Check:    "tunnel_wide",
		Problem:  "the uplink {device} carries packets of {size} bytes; that is too little for {devices}",
		Effect: "[unused:no service was seen to use Docker's ingress network; " +
			"for one that does, ]small requests work, and large transfers hang wherever ICMP or fragments are filtered",
		Fix: "[protected:run `overlayctl docker protect` again, which measures the paths anew and prints what fails. By hand, ]" +
			"[unprotected:start overlayd on each node and run `overlayctl docker protect` there, " +
			"which restarts nothing and also covers UDP and new tasks. By hand, ]{commands}. " +
			"That fixes new TCP connections, and interrupts nothing. Run doctor on the other hosts too[settings:. " +
			"To make it last, {settings}]",
	},
	{
		ID:    TooWideBridge,
		Check: "bridge_wide",
	},
	{
		ID:    TooWidePath,
		Check: "path_narrow",
		Problem: "the path to {host} carries packets of {size} bytes, of the {mtu} that {device} sends; " +
			"that is too little for {devices}",
	},
	{
		ID:       TooWideBlackHole,
		Severity: loss,
		Check:    "icmp_filtered",
		Problem: "the path to {host} carries packets of {size} bytes, of the {mtu} that {device} sends, and no router says so" +
			"[devices:; that is too little for {devices}]",
	},
	{
		ID:       PathNarrowNamed,
		Severity: notice,
		Problem:  "the path to {host} carries packets of {size} bytes, of the {mtu} that {device} sends",
		Effect:   "a router reports larger packets, so senders adapt",
	},
	{
		ID:       ContainerMTU,
		Harm:     HarmsLargePackets,
		Severity: risk,
		Problem:  "{containers}: the MTU is {mtu}, but {narrow} has only {size}",
		Effect:   "larger frames are dropped without an ICMP error, so large transfers hang",
		Fix: "run `{enter}ip link set {$device} mtu {size}`, and likewise in each container; " +
			"set that MTU in the network's configuration too",
	},
	{
		ID:       TooBig,
		Severity: loss,
		Problem: "{narrow}, with an MTU of {mtu}, dropped {packets}, because they are too large ({size} bytes), " +
			"and sends no ICMP error",
		Effect: "small packets pass, and large transfers hang",
		Fix:    "lower the sender's MTU to {mtu}, or raise this one: see `{enter_device}ip link show {$device}`",
	},
	{
		ID: TooBigRouted,
		Problem: "[!by_route:{narrow}, with an MTU of {mtu}, dropped {packets}, because they are too large]" +
			"[by_route:the route through {narrow} dropped {packets}, because they exceed its MTU] ({size} bytes); " +
			"the sender does not react to the ICMP errors",
		Fix: "let ICMP type 3 (ICMPv6 type 2) reach the sender, lower its MTU, or clamp the MSS here",
	},
	{
		ID:       MTUSmall,
		Severity: notice,
		Problem:  "network {network} has an MTU of {mtu}, and IPv6 needs 1280",
		Effect:   "its containers have no IPv6",
		Fix:      "raise the MTU of the underlay",
	},
	{
		ID:       MTUFixed,
		Harm:     HarmsLargePackets,
		Severity: risk,
		Problem:  "network {network} has the fixed MTU {mtu}, but the path to {peer} leaves {size}",
		Effect:   "overlayd has to split or reject larger packets",
		Fix:      "set the MTU of the network to at most {size}, or leave it out",
	},
	{
		ID:       Reassembly,
		Severity: loss,
		Problem: "IP reassembly failed for {amount}, because the memory for fragments is full, or they overlap or arrive far apart" +
			"[source:; one came from {source}]",
		Effect: "datagrams above the MTU are lost, and smaller ones arrive",
		Fix:    "make the sender's datagrams smaller than the MTU, or {sysctl}",
	},
	{
		ID:      ReassemblyTimeout,
		Problem: "IP reassembly failed for {amount}, because some of their fragments did not arrive[source:; one came from {source}]",
		Fix:     "make the sender's datagrams smaller than the MTU, or let fragments pass the firewalls and NAT on the path",
	},
})
