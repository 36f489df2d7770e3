package cause

// The steps of explain that concern sockets, names and services.
const (
	StepNoSourcePort    ID = "ports_exhausted.traced"
	StepSendFails       ID = "send_fails"
	StepReceiveBuffer   ID = "udp_buffer.traced"
	StepUDPMemory       ID = "udp_memory.traced"
	StepAcceptQueue     ID = "accept_queue.traced"
	StepPortClosed      ID = "not_listening"
	StepPortConnected   ID = "not_listening.connected"
	StepOtherProtocol   ID = "not_listening.protocol"
	StepRedirected      ID = "not_listening.redirected"
	StepNotPublished    ID = "not_listening.host"
	StepIgnoresPings    ID = "not_listening.ping"
	StepReset           ID = "not_listening.reset"
	StepRemoteReset     ID = "not_listening.remote"
	StepNoSuchName      ID = "name_unresolved"
	StepNoNameServer    ID = "name_unresolved.no_server"
	StepNameServerFails ID = "name_unresolved.error"
	StepNoDNSAnswer     ID = "name_unanswered"
	StepNameNotServed   ID = "name_not_served"
	StepOtherAddress    ID = "name_differs"
	StepSharedName      ID = "name_ambiguous"
	StepSomeBackends    ID = "some_backends"
	StepForwarderFails  ID = "forwarder_fails"
	StepProxy           ID = "proxy_upstream"
	StepNoReplica       ID = "service_empty"
	StepNoReadyPod      ID = "service_empty.kubernetes"
	StepNoServicePort   ID = "service_port"
	StepNoServiceRule   ID = "service_rule"
	StepOtherReplicas   ID = "service_rule.other"
	StepNoProxyRule     ID = "service_rule.kube_proxy"
	StepOtherEndpoints  ID = "service_rule.kube_proxy.other"
)

var _ = register([]Entry{
	{
		ID:        StepNoSourcePort,
		StepCheck: "port",
		Decision:  "cannot send {what}",
		Reason:    "it has no free source port",
	},
	{
		ID:        StepSendFails,
		StepCheck: CheckSend,
		Decision:  "cannot send {what}",
		Reason:    "its kernel refuses it",
		Fix:       "see `{enter}ip route get {destination}` and `{enter}nft list ruleset`",
	},
	{
		ID:        StepReceiveBuffer,
		StepCheck: "socket",
		Decision:  dropsWhat,
		Reason:    "the receive buffer of the socket on port {port} is full: its program reads too slowly, or not at all",
	},
	{
		ID:        StepUDPMemory,
		StepCheck: "socket",
		Decision:  dropsWhat,
		Reason:    "UDP has reached the memory limit of the machine (udp_mem) or of the cgroup",
	},
	{
		ID:        StepAcceptQueue,
		StepCheck: CheckListen,
		Decision:  "{who} ignores it",
		Reason:    "the accept queue of {listener} is full: the server does not accept its connections",
	},
	{
		ID:        StepPortClosed,
		Blame:     BlameServer,
		StepCheck: CheckListen,
		Decision:  "{who} refuses it",
		Reason: "[rule:{rule} redirects {from} to {to}; ]no program listens on port {port} of {destination}" +
			"[listener:; the server listens only on {listener}][ports:; its open ports are {ports}]",
		Fix: "[listener:let it listen on all addresses: 0.0.0.0 for IPv4, and :: for IPv6][!listener:start the server, " +
			"or use the port that it has][localhost:; in a container, localhost is that container itself, and another one needs its name]",
	},
	{
		ID:     StepPortConnected,
		Reason: "the UDP socket on port {port} of {destination} is connected, so it takes only the datagrams of its peer",
		Fix:    "wait until the server takes another client, or start a second one",
	},
	{
		ID:     StepOtherProtocol,
		Reason: "the server listens on port {port} of {destination} only for [udp:TCP][!udp:UDP]",
		Fix:    "use that protocol; a port that is published without /udp is for TCP",
	},
	{
		ID: StepRedirected,
		Fix: "let the program that the rule is for, such as a proxy, accept connections to {to}, or remove the rule: " +
			"see `{enter}{list}`",
	},
	{
		ID:     StepNotPublished,
		Reason: "no program of the host listens on port {port} of {destination}, and no container has published it",
		Fix:    "publish the port with `overlayctl endpoint update NETWORK NAME --publish PORT:PORT`, or start the server",
	},
	{
		ID:       StepIgnoresPings,
		Decision: "{who} ignores pings",
		Reason:   "the sysctl icmp_echo_ignore_all is on there",
		Fix:      "turn it off, or name a TCP port",
	},
	{
		ID:       StepReset,
		Decision: "refuses it",
		Reason:   "it answers with a reset",
		Fix:      "see `{enter}ss -ltn`, and its firewall",
	},
	{
		ID:       StepRemoteReset,
		Decision: "refuses it",
		Reason:   "a reset came back: nothing listens on port {port} of {destination}, or a firewall rejects the connection",
	},
	{
		ID:        StepNoSuchName,
		StepCheck: "resolve",
		Decision:  "cannot resolve {name}",
		Reason:    "its name server {server} has no address for that name ({code})",
		Fix: "check the name, and that both containers are on one network[docker:; if the server is on another Swarm node, " +
			"repeat explain with its IP address, which shows whether this host has learned of it]",
	},
	{
		ID:     StepNoNameServer,
		Reason: "no container has that name, and the client's resolv.conf has no name server",
		Fix:    "give an address",
	},
	{
		ID:     StepNameServerFails,
		Reason: "its name server {server} [code:answers {code}][!code:does not answer that query]",
		Fix: "check the name; if it is right, see the log of that server, and whether it reaches its upstream servers" +
			"[docker:. Docker asks those of --dns, and before Docker 28 also the host's, from inside the container, where policies " +
			"apply: run `overlayctl explain CONTAINER SERVER:53/udp`]",
	},
	{
		ID:        StepNoDNSAnswer,
		StepCheck: "resolve",
		Decision:  "cannot resolve {name}",
		Reason:    "it gets no answer from its name server {server}, so the next steps follow a query to that server",
	},
	{
		ID:        StepNameNotServed,
		StepCheck: "resolve",
		Decision:  "cannot resolve {name}, so the next steps use the address of the container with that name",
		Reason: "[code:its name server {server} does not serve the names of containers][silent:its name server {server} does not answer]" +
			"[!server:its resolv.conf has no name server]",
		Fix: "if its programs connect by that name, give it the name server of its network",
	},
	{
		ID:        StepOtherAddress,
		StepCheck: "resolve",
		Decision:  "resolves {name} to {address}, but the container or service with that name has {known}",
		Reason:    "[server:its name server {server} gives that address][!server:its /etc/hosts has that address]",
		Fix:       "if that is not intended, correct [server:its resolv.conf or that server's record][!server:that entry]",
	},
	{
		ID:        StepSharedName,
		StepCheck: "resolve",
		Decision:  "gets any of {containers} for the name {name}",
		Reason:    "they have that name on one network, and do not look like replicas of one service",
		Fix:       "unless they are replicas, connect by a name that only one of them has, or give each project its own network",
	},
	{
		ID:        StepSomeBackends,
		StepCheck: "service",
		Decision:  "only some connections have this fault",
		Reason:    "{count} before this one worked, to {backends}",
	},
	{
		ID:        StepForwarderFails,
		StepCheck: CheckForward,
		Decision:  "forwards it to {destination}, and its own connection there fails",
		Reason:    "the next steps follow that connection",
	},
	{
		ID:        StepProxy,
		StepCheck: "proxy",
		Decision:  "accepts it, but its own connection to {upstream} fails",
		Reason:    "it tried that after each of {count} test connections, as a proxy does, so the next steps follow such a connection",
	},
	{
		ID:        StepNoReplica,
		Blame:     BlameServer,
		StepCheck: "service",
		Decision:  "the service {service} has no replica that takes connections",
		Reason:    "{replicas}",
		Fix:       "start one, or fix its health check: see `overlayctl service ls`",
	},
	{
		ID:       StepNoReadyPod,
		Decision: "it has no ready endpoint for that port",
		Reason:   "no ready pod matches its selector and its target port",
		Fix:      "see `kubectl -n {$namespace} describe service {$service}`",
	},
	{
		ID:        StepNoServicePort,
		Blame:     BlameServer,
		StepCheck: "service",
		Decision:  "kube-proxy does not forward it",
		Reason:    "a ClusterIP takes only the ports of its Service, and no ping",
		Fix:       "use {ports}",
	},
	{
		ID:        StepNoServiceRule,
		StepCheck: "service",
		Decision:  "it has no DNAT rule for the service address {service}",
		Reason:    "a program in the container may have flushed its rules",
		Fix:       "overlayd restores them within a minute; otherwise see its log on this host",
	},
	{
		ID:        StepOtherReplicas,
		StepCheck: CheckDoubt,
		Decision:  "its rules translate {service} to other replicas than {backend}",
		Reason:    "the hosts disagree on the replicas, as they do just after a change",
		Fix:       "try again, and compare `overlayctl service ls` on both hosts",
	},
	{
		ID:       StepNoProxyRule,
		Decision: "has no DNAT rule for the ClusterIP {service}",
		Reason:   "it has not followed a change, or a traffic policy leaves this node no endpoint",
		Fix:      "see whether kube-proxy runs on this node, and its log",
	},
	{
		ID:        StepOtherEndpoints,
		StepCheck: CheckDoubt,
		Decision:  "translates {service} to other endpoints than {backend}",
		Reason:    "the Service has a traffic policy, or kube-proxy has not followed a change",
	},
})
