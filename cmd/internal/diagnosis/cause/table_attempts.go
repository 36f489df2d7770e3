package cause

// The findings about attempts that fail. They name a place, and need no rule that knows the cause.
const (
	Attempts            ID = "attempts"
	AttemptsDetached    ID = "attempts.detached"
	AttemptsDatagrams   ID = "attempts.datagrams"
	AttemptsInternal    ID = "attempts.internal"
	AttemptsRefused     ID = "attempts.refused"
	AttemptsUnconfirmed ID = "attempts.unconfirmed"
	AttemptsUntraced    ID = "attempts.untraced"
	Unpublished         ID = "attempts.unpublished"
	UnpublishedAddress  ID = "attempts.unpublished.address"
	UnpublishedProtocol ID = "attempts.unpublished.protocol"
	UnpublishedStopped  ID = "attempts.unpublished.stopped"
	EngineState         ID = "engine_state"
	Lookups             ID = "lookups"
	LookupsFail         ID = "lookups.server_failure"
	LookupsSlow         ID = "lookups.slow"
	LookupsStopped      ID = "lookups.stopped"
)

const (
	explainPair     = "run `overlayctl explain {$client} {$server}`"
	seeLogsAndStart = "see `{logs}`, and start it"
	checkResolvConf = "check that the client's resolv.conf names the right server; "
)

// Each problem begins with the cause, and ends with the attempts. A terminal shows those on a line of their own.
var _ = register([]Entry{
	{
		ID:       Attempts,
		Severity: loss,
		Problem:  "at {place}[node: on {node}][decision:: {decision}][reason:: {reason}]; {attempts}[evidence:; {evidence}]",
		Fix:      "[lookup:" + checkResolvConf + "][logs:see `{logs}`; ][advice:{advice}][!advice:" + explainPair + "]",
	},
	{
		ID:       AttemptsDetached,
		Severity: risk,
		Problem:  "{place} has no interface but lo; {attempts}",
		Fix:      "attach it to a network; if it shares the network of a container that has restarted, restart it too",
	},
	{
		ID:       AttemptsDatagrams,
		Severity: notice,
		Problem:  "datagrams get no reply, and no loss was seen on this host; {attempts}",
		Effect:   "that is normal if the protocol has no replies",
		Fix:      explainPair,
	},
	{
		ID:       AttemptsInternal,
		Severity: risk,
		Problem:  "the container {container} is only on internal networks, so it cannot reach the outside: {networks}; {attempts}",
		Fix:      "if it needs the outside, also connect it to another network: `{engine} network connect NETWORK {$container}`",
	},
	{
		ID:       AttemptsRefused,
		Severity: risk,
		Problem:  "{place} refuses them, or a firewall on the way there does; {attempts}",
		Fix:      "[lookup:" + checkResolvConf + "]check that the server runs and listens on that port",
	},
	{
		ID:       AttemptsUnconfirmed,
		Severity: risk,
		Problem: "the cause is unknown: [answered:a test packet between the same ends got its reply]" +
			"[!answered:a trace has shown no loss]; {attempts}",
		Effect: "the fault is over, lies beyond this host, or hits only some connections or large packets",
		Fix:    explainPair + " with --send, which also tests full-size packets",
	},
	{
		ID:       AttemptsUntraced,
		Severity: risk,
		Problem:  "the cause is unknown: doctor has followed no packet; {attempts}",
		Fix:      explainPair,
	},
	{
		ID:       Unpublished,
		Severity: risk,
		Problem:  "the container {container} asks for port {port}, but {engine} publishes no port on its networks: {networks}; {attempts}",
		Fix:      "also connect it to a bridge network that is not internal: `{engine} network connect NETWORK {$container}`",
	},
	{
		ID:      UnpublishedAddress,
		Problem: "the container {container} publishes port {port} only on {address}; {attempts}",
		Fix:     "if that client is meant to reach it, create the container again with `-p {port}:{to}/{protocol}`",
	},
	{
		ID:      UnpublishedProtocol,
		Problem: "the container {container} publishes port {port} only for {has}; {attempts}",
		Fix:     "create the container again with `-p {port}:{to}/{protocol}`",
	},
	{
		ID:      UnpublishedStopped,
		Problem: "the container {container}, which publishes port {port}, {condition}; {attempts}",
		Fix:     seeLogsAndStart,
	},
	{
		ID:       EngineState,
		Severity: risk,
		Problem:  "it {condition}; doctor saw none of its attempts fail",
		Fix:      "see `{logs}`[crashes:; to watch its next start, run `overlayctl doctor --container {$container} --watch 1m`]",
	},
	{
		ID:       Lookups,
		Severity: risk,
		Problem: "[near:the container {near} runs on the client's subnet, but the client's name server does not know containers]" +
			"[apart:the container {apart} runs on another network]" +
			"[unknown:the name server has no address for that name, with any search domain]" +
			"[neighbors:; on this host, the client shares a network with {neighbors}]; {attempts}",
		Fix: "[near:use a network with DNS, which Docker's default bridge is not, and the name server of that network]" +
			"[apart:connect both containers to one network]" +
			"[unknown:check the name and the client's resolv.conf]" +
			"[short:, and that a container of that name runs on a network of the client]",
	},
	{
		ID: LookupsFail,
		Problem: "the name server fails[upstreams:; it forwards to {upstreams}, which fails too]" +
			"[!upstreams:, or gets no answer from its upstream servers]; no query was seen to be lost; {attempts}",
		Fix: "see the log of that server, whether it admits this client, and whether it reaches its upstream servers",
	},
	{
		ID:      LookupsSlow,
		Problem: "one name server is silent, and another one answers; {attempts}",
		Effect:  "lookups wait for their timeout before they try the next server",
		Fix:     "repair that server, or remove it from the container's resolv.conf",
	},
	{
		ID:      LookupsStopped,
		Problem: "the container {container} {condition}; {attempts}",
		Fix:     seeLogsAndStart,
	},
})
