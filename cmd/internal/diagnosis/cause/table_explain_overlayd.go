package cause

// The steps of explain that concern overlayd's own networks.
const (
	StepDropped        ID = "overlayd_drops"
	StepHidden         ID = "overlayd_drops.no_endpoint"
	StepHiddenOnHost   ID = "overlayd_drops.no_endpoint.host"
	StepUntracked      ID = "overlayd_drops.untracked"
	StepForeignSource  ID = "source_ip_spoofed.traced"
	StepFaultyPort     ID = "faulty_interface"
	StepFaultyTAP      ID = "faulty_interface.tap"
	StepContainerGone  ID = "container_missing"
	StepPodGone        ID = "container_missing.pod"
	StepInterfaceMoved ID = "container_missing.moved"
	StepNoEgress       ID = "no_egress"
	StepOtherNetwork   ID = "other_network"
)

var _ = register([]Entry{
	{
		ID:        StepDropped,
		StepCheck: CheckForward,
		Decision:  "[hop:neighbour resolution for {hop} fails: ]overlayd drops {what}[reason: as {reason}]",
		Reason:    "{meaning}",
	},
	{
		ID:        StepHidden,
		Blame:     BlameVacancy,
		StepCheck: CheckNeighbor,
		Reason: "no endpoint has the address {destination}; the subnet {subnet} of {network} contains it, " +
			"and so hides any outside machine that has it[device:; that subnet overlaps this host's route {route} on {device}]",
		Fix: "check the address with `overlayctl endpoint ls`; if it belongs to an outside machine, " +
			"recreate that network with another --subnet",
	},
	{
		ID:        StepHiddenOnHost,
		StepCheck: "subnet",
		Decision:  "this host routes it into {network}",
	},
	{
		ID:        StepUntracked,
		StepCheck: CheckPass,
		Reason:    "{rule} exempts it from conntrack (notrack), so it cannot be masqueraded",
		Fix:       narrowNoTrack,
	},
	{
		ID:        StepForeignSource,
		StepCheck: CheckForward,
		Decision:  "overlayd drops {what} as source_ip_spoofed",
		Reason:    "{container} forwards {what} with the source {source}, which is not registered for that container",
	},
	{
		ID:        StepFaultyPort,
		StepCheck: "port",
		Decision:  "it does not get from the container to the bridge of the network",
		Reason:    "the interface between them is faulty: {fault}",
		Fix:       "overlayd repairs that within seconds; if it does not, restart it",
	},
	{
		ID:        StepFaultyTAP,
		StepCheck: CheckBridge,
		Decision: "it does not get from [inbound:overlayd to the bridge of the network]" +
			"[!inbound:the bridge of the network to overlayd]",
	},
	{
		ID:        StepContainerGone,
		StepCheck: "container",
		Decision:  "the container is missing",
		Reason:    "[error:{error}][!error:the container has ended, or its interface was removed]",
		Fix:       "start the container again, or remove its endpoint with `overlayctl endpoint rm`",
	},
	{
		ID:  StepPodGone,
		Fix: "look its address up again: a pod that is replaced gets another one",
	},
	{
		ID:     StepInterfaceMoved,
		Reason: "its interface is in another network namespace",
		Fix:    "move it back, or attach the container again",
	},
	{
		ID:        StepNoEgress,
		Blame:     BlameNobody,
		StepCheck: CheckForward,
		Decision:  "it goes to the gateway {gateway}, and no further",
		Reason:    "this host has no gateway interface on the network, so there is no egress",
		Fix:       "see `overlayctl cluster status` on this host, and whether `overlayctl network ls` calls the network internal",
	},
	{
		ID:        StepOtherNetwork,
		Blame:     BlameNobody,
		StepCheck: CheckPass,
		Decision:  "this host forwards it via {device}, not into the overlay",
		Reason:    "the sender is not on the {network}",
		Fix:       "attach both to one network, or publish the port",
	},
})
