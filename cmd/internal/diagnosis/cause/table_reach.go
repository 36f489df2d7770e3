package cause

// The causes that follow from a test whether the managers can connect to a node.
const (
	NATFilter           ID = "nat.filter"
	ClusterMarkedItself ID = "cluster.marked_itself"
)

var _ = register([]Entry{
	{
		ID:      NATFilter,
		Problem: "a firewall admits only replies to it: it calls a manager from {source}, and the manager cannot connect to it",
		Fix: "open UDP port {port}, TCP port {control_port}, and port {gossip_port} for both towards that host; " +
			"or if it is a worker, run `overlayctl node update --behind-nat` there",
	},
	{
		ID: ClusterMarkedItself, Severity: risk, Check: "marked_itself",
		Problem: "this node marked itself as behind NAT at {time}, because the managers saw it as {source} and could not connect to it",
		Effect:  "its traffic may take a relay, and it cannot become a manager",
		Fix: "if that is intended, run `overlayctl node update --behind-nat` on it, or wait a week; otherwise open UDP port {port}, " +
			"TCP port {control_port}, and port {gossip_port} for both, and run `overlayctl node update --behind-nat=false`",
	},
})
