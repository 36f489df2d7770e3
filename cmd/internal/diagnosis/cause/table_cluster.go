package cause

// The causes that the daemon's own parts report. A problem that is only {error} passes on the error of the part that has failed.
const (
	ClusterSealKey                 ID = "cluster.seal_key"
	ClusterSealKeyRenewal          ID = "cluster.seal_key.renewal"
	ClusterPolicyUnknown           ID = "cluster.policy_unknown"
	ClusterPolicyLabel             ID = "cluster.policy_label"
	ClusterPolicyHeld              ID = "cluster.policy_held"
	ClusterPolicyHeldRolledBack    ID = "cluster.policy_held.rolled_back"
	ClusterPolicyHeldLabelsLost    ID = "cluster.policy_held.labels_lost"
	ClusterPolicyHeldRevived       ID = "cluster.policy_held.revived"
	ClusterProtectionHeld          ID = "cluster.protection_held"
	ClusterProtectionHeldMetadata  ID = "cluster.protection_held.metadata"
	ClusterProtectionHeldSubnet    ID = "cluster.protection_held.subnet"
	ClusterProtectionHeldPorts     ID = "cluster.protection_held.ports"
	ClusterProtectionHeldNode      ID = "cluster.protection_held.node"
	ClusterProtectionHeldLabel     ID = "cluster.protection_held.label"
	ClusterNames                   ID = "cluster.names"
	ClusterEndpointLost            ID = "cluster.endpoint_lost"
	ClusterEndpointDetached        ID = "cluster.endpoint_detached"
	ClusterEndpointRebuilt         ID = "cluster.endpoint_rebuilt"
	ClusterFirewallForward         ID = "cluster.firewall_forward"
	ClusterReplicaMissing          ID = "cluster.replica_missing"
	ClusterAddressChanged          ID = "cluster.address_changed"
	ClusterNodeCopied              ID = "cluster.node_copied"
	ClusterDocker                  ID = "cluster.docker"
	ClusterChangesUnheard          ID = "cluster.changes_unheard"
	ClusterLeaderUnreachable       ID = "cluster.leader_unreachable"
	ClusterManagerBroken           ID = "cluster.manager_broken"
	ClusterManagersSilent          ID = "cluster.managers_silent"
	ClusterNoRaftLog               ID = "cluster.no_raft_log"
	ClusterNoQuorum                ID = "cluster.no_quorum"
	ClusterNoLeader                ID = "cluster.no_leader"
	ClusterTwoManagers             ID = "cluster.two_managers"
	ClusterNodeDown                ID = "cluster.node_down"
	ClusterNodeDownAll             ID = "cluster.node_down.all"
	ClusterSubnetHidesServer       ID = "cluster.subnet_hides_server"
	ClusterSubnetHidesServerUnused ID = "cluster.subnet_hides_server.unused"
	ClusterClearText               ID = "cluster.clear_text"
	ClusterKubernetes              ID = "cluster.kubernetes"
	ClusterSwarmNotFollowed        ID = "cluster.swarm_not_followed"
	ClusterSwarmPlugin             ID = "cluster.swarm_plugin"
	ClusterSwarmPluginWorkers      ID = "cluster.swarm_plugin.workers"
)

var _ = register([]Entry{
	{
		ID: ClusterSealKey, Severity: loss, Check: "seal_key",
		Problem: "{peer} gives this host no key for encrypted networks: {error}",
		Effect:  "this host sends nothing to containers there on encrypted networks",
		Fix: "let this host reach that host's control port (TCP 7789, unless cluster.control_port is set), and compare the " +
			"clocks of both",
	},
	{
		ID: ClusterSealKeyRenewal, Severity: risk,
		Effect: "the present key is used until it is an hour old; this host sends nothing to containers there on encrypted " +
			"networks after that",
	},
	{
		ID: ClusterPolicyUnknown, Severity: loss, Check: "policy_unknown",
		Problem: "Docker has not told overlayd which containers have {addresses}",
		Effect:  "network policy keeps them closed",
		Fix:     "check that the setting docker.engine names the engine's socket, and that `docker ps` answers",
	},
	{
		ID: ClusterPolicyLabel, Severity: loss, Check: "policy_label",
		Problem: "{error}",
		Effect:  "it accepts only what the network's policies allow",
	},
	{
		ID: ClusterPolicyHeld, Severity: loss, Check: "policy_held",
		Problem: "a policy isolated {container} on network {network} before overlayd started, and the saved state lacks that " +
			"policy",
		Effect: "it stays closed, also to the connections that were allowed",
		Fix:    "start a manager, or make it reachable from this host",
	},
	{
		ID: ClusterPolicyHeldRolledBack,
		Problem: "a policy isolated {container} on network {network}, and the managers have gone back to a state without that " +
			"policy[policy:, or with another version of policy {policy}]",
		Effect: "it stays closed, except to the connections that both states allow",
		Fix: "[file:to store the recorded version, run `echo {$file} | overlayctl policy apply -`]" +
			"[!file:run `overlayctl policy apply` with any policy that isolates it in the same directions]" +
			"; afterwards you can change or remove the policy",
	},
	{
		ID:      ClusterPolicyHeldRevived,
		Problem: "policy {policy} of network {network} was removed, and the managers have gone back to a state that has it",
		Effect:  "its containers on this host have only the connections that both states allow",
		Fix:     "run `overlayctl policy remove {network} {policy}`; to keep the policy, apply it again afterwards",
	},
	{
		ID:      ClusterPolicyHeldLabelsLost,
		Problem: "a policy isolated {container} on network {network}, and this host has lost the container's labels",
		Fix:     "{relabel}",
	},
	{
		ID: ClusterProtectionHeld, Severity: loss, Check: "protection_held",
		Problem: "network {network} was internal, and the managers have gone back to a state in which it has egress",
		Effect:  "it stays internal on this host",
		Fix:     "run `overlayctl network update {network} --internal`; to open it, run that with `--internal=false` afterwards",
	},
	{
		ID:      ClusterProtectionHeldMetadata,
		Problem: "network {network} could not reach the metadata service, and the managers have gone back to a state in which it can",
		Effect:  "the service stays closed to it on this host",
		Fix:     "run `overlayctl network update {network} --metadata=false`; to open it, run that with `--metadata` afterwards",
	},
	{
		ID:      ClusterProtectionHeldSubnet,
		Problem: "network {network} encrypted {subnet}, and the managers have gone back to a state without it",
		Effect:  "this host sends no packet for that subnet by its default route",
		Fix: "run `overlayctl network create {network} --encrypted --subnet {subnet}`; to free the subnet, remove the network " +
			"afterwards",
	},
	{
		ID:      ClusterProtectionHeldPorts,
		Problem: "service {service} had restricted ports, and the managers have gone back to a state without that restriction",
		Effect:  "its published ports are closed on this host",
		Fix:     "set the service's label overlayd.mesh.addresses again; to open the ports, remove it afterwards",
	},
	{
		ID:      ClusterProtectionHeldNode,
		Problem: "node {node} was removed, and the managers have gone back to a state that lists it",
		Effect:  "this host exchanges no frames and no keys with it",
		Fix: "run `overlayctl node rm --force {node}` and `overlayctl token rotate worker`; to keep the host, let it leave and " +
			"join again",
	},
	{
		ID: ClusterProtectionHeldLabel,
		Problem: "{container} on network {network} had [label:the label {label}][!label:no label {key}], and the managers have gone " +
			"back to a state in which that differs",
		Effect: "the policies on this host treat it as having no label {key}",
		Fix: "on {owner}, run `overlayctl endpoint update {network} {container} [label:--label {label}][!label:--label-rm {key}]`; " +
			"afterwards you can change the label",
	},
	{ID: ClusterNames, Severity: loss, Check: CheckNames, Problem: "{error}"},
	{ID: ClusterEndpointLost, Severity: loss, Check: "endpoint", Problem: "{error}"},
	{
		ID: ClusterEndpointDetached, Severity: loss, Check: "endpoint",
		Problem: "endpoints of this host without an interface, as after a reboot or a restored backup: {endpoints}: run " +
			"`overlayctl endpoint add` for their containers again, or `overlayctl endpoint rm`",
	},
	{
		ID: ClusterEndpointRebuilt, Severity: notice, Check: "endpoint_rebuilt",
		Problem: "this host has lost its record of these endpoints, and has rebuilt it: {endpoints}",
		Effect:  "their published ports are closed, and they have only the labels that the managers knew",
		Fix:     "if they had any, set them again with `overlayctl endpoint update`",
	},
	{ID: ClusterFirewallForward, Severity: loss, Check: "firewall_forward", Problem: "{error}"},
	{
		ID: ClusterReplicaMissing, Severity: loss, Check: "replica_missing",
		Problem: "this node has no replica of the cluster's state: the saved one was missing, damaged, or older than the rules in " +
			"the kernel or the record of protections",
		Effect: "those rules stay in force, but traffic that needs the daemon stops, and no container can start",
		Fix:    "start a manager, or make it reachable from this host",
	},
	{
		ID: ClusterAddressChanged, Severity: loss, Check: "address_changed",
		Problem: "this host no longer has the address {address}, and reaches no leader to report that",
		Effect:  "the other nodes may not find this one",
		Fix: "if the managers have new addresses too, run `overlayctl cluster locate ADDRESS...` here with these[!derived:; " +
			"then run `overlayctl node update --advertise` with the new address of this host, or with auto]",
	},
	{ID: ClusterNodeCopied, Severity: loss, Check: "node_copied", Problem: "{error}"},
	{ID: ClusterDocker, Severity: risk, Check: "docker", Problem: "{error}"},
	{
		ID: ClusterChangesUnheard, Severity: loss, Check: "changes_unheard",
		Problem: "this node has not heard of the last [one:change][!one:{changes} changes] to the cluster, and does not catch up: " +
			"open TCP port {port} to the managers, and see its log",
	},
	{
		ID: ClusterLeaderUnreachable, Severity: risk, Check: CheckManager,
		Problem: "manager {manager} leads the cluster, but this node does not reach it ({error}): check the network and the " +
			"firewalls between the two hosts; changes go through another manager meanwhile",
	},
	{
		ID: ClusterManagerBroken, Severity: risk, Check: CheckManager,
		Problem: "manager {manager} does not work: {error}[no_spare:; if one more is lost, changes fail]: repair it, or remove it " +
			"with `overlayctl node rm --force` and add another one",
	},
	{
		ID: ClusterManagersSilent, Severity: loss, Check: CheckManagers,
		Problem: "no manager answers, so changes fail, and this node hears of none: {error}",
	},
	{
		ID: ClusterNoRaftLog, Severity: loss, Check: CheckManagers,
		Problem: "no manager that answers has a usable Raft log, so changes fail: start the other managers; if there are none, " +
			"fix what `overlayctl cluster status` on the manager reports, or try `overlayctl cluster recover`; if its log is " +
			"lost, run `overlayctl leave --destroy-cluster` there and restore a backup; forwarding continues",
	},
	{
		ID: ClusterNoQuorum, Severity: loss, Check: CheckManagers,
		Problem: "{reached} of {voters} managers are reachable, and changes need {needed}: [unheard:if this host has just " +
			"started, wait until it has found the others; ]repair managers, or run `overlayctl cluster recover` on one that " +
			"is left if the others are lost for good; forwarding continues",
	},
	{ID: ClusterNoLeader, Severity: loss, Check: CheckManagers, Problem: "the managers have no leader at the moment"},
	{
		ID: ClusterTwoManagers, Severity: risk, Check: CheckManagers,
		Problem: "with two managers, changes fail if either is lost: promote a third node",
	},
	{
		ID: ClusterNodeDown, Severity: loss, Check: "node_down",
		Problem: "gossip does not reach {down}: start [one:it][!one:them], check the firewalls, or remove lost nodes with " +
			"`overlayctl node rm`",
	},
	{ID: ClusterNodeDownAll, Problem: "gossip reaches no other node: check the network of this host, and the firewalls"},
	{
		ID: ClusterSubnetHidesServer, Severity: loss, Check: "subnet_hides_server",
		Problem: "the subnet {subnet} of network {network} contains {address}, this host's {role}",
		Effect:  "this host cannot reach {address}[!encrypted: while it has containers on {network}]",
		Fix:     "remove {network} and create it with another --subnet",
	},
	{ID: ClusterSubnetHidesServerUnused, Severity: risk},
	{
		ID: ClusterClearText, Severity: risk, Check: "clear_text",
		Problem: "the unencrypted {networks} [one:has][!one:have] members on both sides of the public internet",
		Effect:  "others can read and forge [one:its][!one:their] packets",
		Fix: "[!encrypting:run `overlayctl cluster update --encrypt-networks` on a manager, then ]remove [one:it][!one:them] and " +
			"create [one:it][!one:them] again[ingress: (overlayd creates the ingress network again by itself)]; or connect the " +
			"hosts by a VPN",
	},
	{ID: ClusterKubernetes, Severity: risk, Check: "kubernetes", Problem: "{error}", Fix: "{remedy}"},
	{
		ID: ClusterSwarmNotFollowed, Severity: notice, Check: "swarm_not_followed",
		Problem: "the cluster does not follow the nodes of the Docker Swarm",
		Effect:  "each `docker node promote`, `demote` and `rm` has to be repeated with overlayctl",
		Fix:     "run `overlayctl docker follow`",
	},
	{
		ID: ClusterSwarmPlugin, Severity: risk, Check: "swarm_plugin",
		Problem: "these Swarm managers lack the plugin {plugin}: {lacking}",
		Effect:  "while one of them leads the Swarm, no new task starts on overlayd's networks",
		Fix: "install overlayd there, and run the command that `overlayctl docker setup` prints on a manager; a node reports " +
			"its plugin within 20 s",
	},
	{
		ID: ClusterSwarmPluginWorkers, Severity: notice,
		Problem: "these Swarm workers lack the plugin {plugin}: {lacking}",
		Effect:  "they get no tasks of services on overlayd's networks",
	},
})
