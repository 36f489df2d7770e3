package cause

// The steps of explain that concern the end of the evidence. Each says what was seen, and which command shows more.
const (
	StepNoReply           ID = "no_reply"
	StepVanishes          ID = "no_reply.vanished"
	StepServerSilent      ID = "no_reply.server"
	StepLeftHost          ID = "no_reply.path"
	StepLeftSight         ID = "no_reply.device"
	StepIPsec             ID = "no_reply.ipsec"
	StepForwarded         ID = "no_reply.forwarded"
	StepNotSeen           ID = "not_seen"
	StepNoneCame          ID = "not_seen.waited"
	StepOnlyInjected      ID = "not_seen.waited.injected"
	StepOnlyInjectedLarge ID = "not_seen.waited.injected.large"
	StepPathWorks         ID = "not_seen.waited.answered"
	StepNotFollowed       ID = "not_followed"
	StepDatagramLeft      ID = "not_followed.datagram"
	StepReplyLeft         ID = "not_followed.reply"
	StepReplyUnseen       ID = "not_followed.reply.unseen"
	StepByGateway         ID = "not_followed.gateway"
	StepTranslated        ID = "not_followed.nat"
	StepDivertedByRule    ID = "not_followed.diverted"
	StepFlooded           ID = "not_followed.flooded"
	StepNoOwner           ID = "not_followed.owner"
	StepNoBlock           ID = "not_followed.block"
	StepElsewhere         ID = "not_followed.elsewhere"
	StepDockerProxy       ID = "not_followed.docker"
	StepIPVS              ID = "not_followed.ipvs"
	StepHostReplies       ID = "not_followed.host"
	StepContradicted      ID = "not_followed.contradicted"
	StepUnwatched         ID = "not_followed.unwatched"
	StepCheckFails        ID = "check_fails"
	StepNodeSilent        ID = "check_fails.node"
	StepUnconfirmed       ID = "check_fails.replica"
)

var _ = register([]Entry{
	{
		ID:        StepNoReply,
		StepCheck: CheckSend,
		Decision:  "a real one [error:failed][silent:got no reply][missing:did not reach its destination]",
		Reason:    "[error:{error}; ]no drop was seen" + lastSeen + "[answered:; the server has answered, so the reply is lost]",
		Fix:       "repeat it while `overlayctl capture` runs on both hosts, and `tcpdump -ni any udp` for the underlay",
	},
	{
		ID:       StepVanishes,
		Decision: "{what} is not seen after this point",
		Reason: "[!blind:the kernel reported no drop, and its tables show no fault][blind:its tables show no fault, " +
			"and the kernel's drops cannot be read ({blind})]",
		Fix: "a BPF program, IPVS or a userspace queue may take it: see `{enter}bpftool net`, " +
			"and run `{enter}tcpdump -eni any host {destination}` while the client tries",
	},
	{
		ID:        StepServerSilent,
		StepCheck: CheckListen,
		Decision:  "has it on {device}, and no reply was seen",
		Reason:    "[query:a socket took the query, and ]no drop was seen",
		Fix: "[query:see the log of the DNS server, and whether it admits this client and reaches its upstream servers]" +
			"[!query:see `{enter}nstat` for counters that rise]; `{enter}tcpdump -ni any` shows what it sends",
	},
	{
		ID:        StepLeftHost,
		StepCheck: CheckPath,
		Decision:  "no reply comes back",
		Reason: leftWhat + " left this host intact, so it is lost on the way to {destination}, on that host, or on the way back" +
			"[target:; or nobody has that address]" + ownRoute,
		Fix: "run `tcpdump -ni any host {source}` on {destination} while the client tries; if that is not your machine, " +
			"run `traceroute -n {destination}` here",
	},
	{
		ID:        StepLeftSight,
		StepCheck: CheckPath,
		Decision:  "[failed:no reply comes back][!failed:it leaves by {device}]",
		Reason:    leftWhat + " was last seen on {device}, behind which explain cannot see[route:; {route}]",
		Fix:       "check that route, and the program or network behind the device: see `{enter}ip -d link show {$device}`",
	},
	{
		ID:        StepIPsec,
		StepCheck: CheckPath,
		Decision:  "[reply:the reply enters IPsec][!reply:no reply comes back]",
		Reason:    "it enters IPsec, where explain cannot follow it",
		Fix: "check that ESP (IP protocol 50) passes between the hosts, " +
			"and see `ip -s xfrm state` and /proc/net/xfrm_stat on both",
	},
	{
		ID:        StepForwarded,
		StepCheck: CheckForward,
		Decision:  "forwards it to {destination}[failed:, and no reply comes back]",
		Reason: "it leaves with the source {source}, and no drop was seen[works:; the container's own connection there works]" +
			"[foreign:; the server has to route its reply through this container]",
		Fix: "[foreign:masquerade such connections here, " +
			"or ]repeat it while `overlayctl capture` runs on the host of {destination}",
	},
	{
		ID:        StepNotSeen,
		StepCheck: CheckSend,
		Decision:  "it was not seen",
		Reason:    "no device of this host had it",
		Fix:       "run `tcpdump -ni any host {source}` while the client tries",
	},
	{
		ID:        StepNoneCame,
		StepCheck: CheckPath,
		Decision:  "no packet of the client came within {wait}",
		Reason:    "if it sent one, that is lost before this host; explain could not inject one, because {error}",
		Fix:       "repeat this command while the client tries",
	},
	{
		ID: StepOnlyInjected,
		Reason: "this host handles such a packet, so if the client still fails, " +
			"the network between {sender} and this host loses it or its reply[unchecked:; not checked: {unchecked}]",
		Fix: "allow UDP port {port} in both directions, in the security groups and firewalls between the hosts",
	},
	{
		ID:       StepOnlyInjectedLarge,
		Decision: "only an injected packet was tried",
		Fix:      "`overlayctl doctor {sender}` measures the MTU of the path",
	},
	{
		ID: StepPathWorks,
		Reason: "this host handles such a packet, and the path works in both directions; if the client still fails, " +
			"only some packets are lost, such as those with a wrong checksum[unchecked:; not checked: {unchecked}]",
	},
	{
		ID:        StepNotFollowed,
		StepCheck: CheckDoubt,
		Decision:  "it may be dropped here",
		Reason:    "explain cannot judge {what}",
		Fix:       addSend,
	},
	{
		ID:        StepDatagramLeft,
		StepCheck: CheckPath,
		Decision:  "it leaves this host intact",
		Reason:    "no error came back, and UDP needs no reply",
		Fix:       "run `tcpdump -ni any host {source}` on {destination} while the client tries",
	},
	{
		ID:        StepReplyLeft,
		StepCheck: CheckAnswer,
		Decision:  "{what} leaves this host intact",
		Reason:    "if the client does not get it, it is lost on the way from here to {destination}, or on that host",
		Fix:       "run `tcpdump -ni any host {source}` on {destination} while the client tries",
	},
	{
		ID:       StepReplyUnseen,
		Decision: "the reply leaves by {device}, and is not seen on the host",
		Reason: "the request was seen there" +
			"[wrong:; it came from the MAC address {mac}, and the reply goes to {wrong}]",
		Fix: "see `{enter}ip neigh` and `{enter}ip route`, and the network behind {device}",
	},
	{
		ID:        StepByGateway,
		StepCheck: CheckForward,
		Decision:  "it goes to the gateway {gateway}",
		Reason:    "a prediction does not cover what a container forwards",
	},
	{
		ID:        StepTranslated,
		StepCheck: "nat",
		Decision:  "its own rules translate the destination to {destination}",
		Reason:    "[rule:{rule} does that, and ]a prediction does not follow it there",
	},
	{
		ID:        StepDivertedByRule,
		StepCheck: "nat",
		Decision:  "its firewall may send it to another destination, such as a proxy",
		Reason:    "a prediction cannot tell where it goes after {rule}",
		Fix:       "see `{enter}{list}`",
	},
	{
		ID:        StepFlooded,
		StepCheck: CheckForward,
		Decision:  "overlayd sends it to all hosts of the network",
		Reason:    "the current owner of {destination} is not registered",
	},
	{
		ID:        StepNoOwner,
		StepCheck: CheckForward,
		Decision:  "no endpoint of {node} is known to have {destination}",
		Reason:    "the frame goes to the MAC address {mac}",
	},
	{
		ID:        StepNoBlock,
		StepCheck: CheckPass,
		Decision:  "this host asks the network who has {destination}",
		Reason:    "it has no route to a block with that address",
		Fix:       "compare the address with the blocks in `ip route`",
	},
	{
		ID:        StepElsewhere,
		StepCheck: CheckDeliver,
		Decision:  "{container} is on {node}, and this host does not follow it there",
		Reason:    "this host routes it into the network",
		Fix:       "repeat explain with that container as TO",
	},
	{
		ID:        StepDockerProxy,
		StepCheck: CheckPass,
		Decision:  "{process} takes it",
		Reason:    "Docker holds a published port whether or not a server listens behind it",
		Fix:       "as root on that host, run `overlayctl explain --standalone host {$destination}`",
	},
	{
		ID:       StepIPVS,
		Decision: "has {service} as a local address",
		Reason:   "explain does not read the tables of IPVS",
		Fix:      "see `ipvsadm -Ln`, or add --standalone on the client's node, which follows a real packet",
	},
	{
		ID:        StepHostReplies,
		StepCheck: CheckSend,
		Decision:  "a real one got a reply from that host",
		Reason:    "explain did not see what is behind that port",
		Fix:       "repeat explain with the container as TO",
	},
	{
		ID:        StepContradicted,
		StepCheck: CheckSend,
		Decision:  "a real one got a reply nevertheless",
		Reason:    "the fault may have just ended, or it hits only later packets",
		Fix:       "repeat the command",
	},
	{
		ID:        StepUnwatched,
		StepCheck: CheckSend,
		Decision:  "a real one was sent, and its destination could not be watched",
		Reason:    "UDP needs no reply" + lastSeen,
		Fix:       "repeat it while `overlayctl capture` runs on the host of the destination",
	},
	{
		ID:        StepCheckFails,
		StepCheck: CheckDoubt,
		Decision:  "{what} could not be checked",
		Reason:    "{error}",
		Fix:       "repeat the command; if it fails again, see the log of overlayd on that host",
	},
	{
		ID:        StepNodeSilent,
		StepCheck: "ask",
		Decision:  "the packet cannot be traced[there: there]: {error}",
		Reason:    "overlayd on {node} gives no result[pinned:; releases before 0.4.0 trace only the first address of an endpoint]",
		Fix:       "run `overlayctl cluster status` on {node}; `overlayctl explain --standalone` on the client's host needs no daemon",
	},
	{
		ID:        StepUnconfirmed,
		StepCheck: CheckNeighbor,
		Decision:  "this node knows no endpoint with the address {address}",
		Reason:    "its replica of the cluster's state may be stale, because no manager has confirmed it: {error}",
		Fix:       "run `overlayctl doctor` on this node, and check the address with `overlayctl endpoint ls` on a manager",
	},
})
