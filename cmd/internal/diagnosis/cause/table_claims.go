package cause

// The causes that concern what other nodes claim.
const (
	SwarmAddress        ID = "swarm_address"
	SwarmAddressMissing ID = "swarm_address.missing"
	SwarmAddressClosed  ID = "swarm_address.closed"
	NodeSubnet          ID = "node_subnet"
	NodeSubnetShared    ID = "node_subnet.shared"
	TunnelMismatch      ID = "tunnel_mismatch"
	TunnelMismatchMAC   ID = "tunnel_mismatch.mac"
	TunnelMismatchVTEP  ID = "tunnel_mismatch.vtep"
)

var _ = register([]Entry{
	{
		ID:       SwarmAddress,
		Harm:     HarmsSwarm,
		Severity: loss,
		Problem: "a node of the Swarm advertises {addresses}, where nothing answers this host on TCP port 7946[nodes:; " +
			"the Swarm sees other addresses for {nodes}]",
		Effect: "containers on Docker's overlay networks do not find or reach those of that node",
		Fix: "if this host cannot reach that address, let the node join again with --advertise-addr, " +
			"and with --data-path-addr if VXLAN takes another path; otherwise open port 7946 for TCP and UDP",
	},
	{
		ID:       SwarmAddressMissing,
		Severity: risk,
		Problem:  "the Swarm has {nodes}, but Docker's gossip on this host does not",
		Fix: "compare the address that each node advertises (`docker info` shows it as Node Address) with the one at which the " +
			"others reach it; if they differ, let it join again with --advertise-addr; otherwise open port 7946 for TCP and UDP",
	},
	{
		ID:      SwarmAddressClosed,
		Problem: "the Swarm has {nodes}, but Docker's gossip on this host does not, and TCP port 7946 does not answer there",
		Fix:     "check that the node is up, and open port 7946 for TCP and UDP between the nodes",
	},
	{
		ID:       NodeSubnet,
		Severity: loss,
		Problem:  "the bridge {bridge} has the subnet {subnet}, but {tunnel} announces {address} to the other nodes",
		Effect:   "the other nodes do not route to the containers of this bridge",
		Fix:      "the node has got another subnet: delete the bridge, and restart its containers",
	},
	{
		ID:      NodeSubnetShared,
		Problem: "the bridge {bridge} has the subnet {subnet}, which {other} claims too",
		Effect:  "the other nodes reach the containers of only one of them",
		Fix:     "give each node its own subnet (spec.podCIDR in Kubernetes); then delete the bridge, and restart its containers",
	},
	{
		ID:       TunnelMismatch,
		Severity: loss,
		Problem:  "{tunnel} has VNI {vni} on UDP port {port}, but on {node} it has VNI {their_vni} on port {their_port}",
		Effect:   "containers on the two hosts do not reach each other",
		Fix:      "give the device the same VNI and port on all hosts",
	},
	{
		ID:      TunnelMismatchMAC,
		Problem: "{tunnel} has the MAC address {mac} for {address}, but on {node} that device has {their_mac}",
		Fix: "restart the overlay's agent on {node}, so that it announces its address; " +
			"if systemd has changed it, set MACAddressPolicy=none for the device in a .link file",
	},
	{
		ID:      TunnelMismatchVTEP,
		Problem: "{tunnel} sends to {address} at the VTEP {vtep}, which is not an address of {node}, and gets no answer",
		Fix:     "make {node} advertise an address that this host reaches (--iface or --public-ip for Flannel)",
	},
})
