package cause

import "github.com/overlayd/overlayd/internal/diagnosis/fix"

// The steps of explain that concern firewalls, NAT and network policies.
const (
	StepRule              ID = "firewall_drop.traced"
	StepOwnRule           ID = "firewall_drop.traced.own"
	StepICCRule           ID = "firewall_drop.traced.icc"
	StepForwardRule       ID = "firewall_drop.traced.forward"
	StepRuleMayDrop       ID = "firewall_drop.traced.unsure"
	StepUnderlayRule      ID = "vxlan_port.firewall.traced"
	StepBridgeRule        ID = "firewall_drop.bridge.traced"
	StepARPRule           ID = "firewall_drop.arp"
	StepUnknownRule       ID = "firewall_drop.unevaluated"
	StepConntrackFull     ID = "firewall_drop.conntrack.traced"
	StepNotMasqueraded    ID = "masquerade_missing.traced"
	StepLeavesUntracked   ID = "masquerade_missing.traced.untracked"
	StepReplySource       ID = "reply_source"
	StepReplyBypassesNAT  ID = "reply_source.nat"
	StepReplyFromWildcard ID = "reply_source.socket"
	StepPolicy            ID = "policy_denied"
	StepPolicyAudited     ID = "policy_denied.audit"
	StepPolicyPending     ID = "policy_denied.pending"
	StepPolicyHeld        ID = "policy_denied.held"

	StepPolicyMetadata        ID = "policy_denied.metadata"
	StepPolicyMetadataAudited ID = "policy_denied.metadata.audit"
)

const narrowNoTrack = "delete that rule, or exclude the containers' traffic from it: see `{list}`"

var _ = register([]Entry{
	{
		ID:        StepRule,
		Blame:     BlameRule,
		StepCheck: CheckFirewall,
		Decision:  "its firewall drops {what}",
		Reason: "[unsure:probably ]{rule}[comment:, with the comment {comment}]" +
			"[bridge:; br_netfilter passes the frames of the bridge {bridge} to that chain]",
	},
	{
		ID:    StepOwnRule,
		Blame: BlameNobody,
		Fix:   fix.OwnRule,
	},
	{
		ID:    StepICCRule,
		Blame: BlameNobody,
		Fix:   fix.StayApart,
	},
	{
		ID:  StepForwardRule,
		Fix: "{obstacle}",
	},
	{
		ID:        StepRuleMayDrop,
		StepCheck: CheckDoubt,
		Decision:  "its firewall may drop {what}",
		Reason:    "that depends on {rule}[comment:, with the comment {comment}]",
		Fix:       "see `{enter}{list}`",
	},
	{
		ID:        StepUnderlayRule,
		StepCheck: CheckPath,
		Decision:  "its firewall drops [outgoing:outgoing][!outgoing:incoming] VXLAN[reply:, and so the reply]",
		Reason:    "{rule} matches UDP port {port} [outgoing:to][!outgoing:from] {peer}, and no test packet comes back",
	},
	{
		ID:        StepBridgeRule,
		Blame:     BlameRule,
		StepCheck: CheckFirewall,
		Decision:  dropsWhat,
		Reason:    "a rule for bridged frames on {bridge} drops it",
	},
	{
		ID:        StepARPRule,
		StepCheck: CheckFirewall,
		Decision:  dropsWhat,
		Reason:    "a firewall rule for ARP or ICMPv6 drops it",
		Fix:       "see `{enter}nft list ruleset`",
	},
	{
		ID:        StepUnknownRule,
		Blame:     BlameRule,
		StepCheck: CheckFirewall,
		Decision:  dropsWhat,
		Reason:    "netfilter drops it by a rule that explain cannot evaluate, or because conntrack or NAT fails",
		Fix:       "see `{enter}nft list ruleset`, `iptables-save -c` and `conntrack -S`",
	},
	{
		ID:        StepConntrackFull,
		StepCheck: "conntrack",
		Decision:  dropsWhat,
		Reason:    "the conntrack table is full",
	},
	{
		ID:        StepNotMasqueraded,
		StepCheck: "snat",
		Decision:  "does not masquerade it[failed:, and no reply comes back]",
		Reason:    "it leaves with the source {source}, so a reply comes only if the network has a route to that address",
	},
	{
		ID:     StepLeavesUntracked,
		Reason: "{rule} exempts it from conntrack (notrack), so it skips NAT and leaves with the source {source}",
		Fix:    narrowNoTrack,
	},
	{
		ID:        StepReplySource,
		StepCheck: "nat",
		Decision:  "the reply has the wrong source address",
		Reason:    replySource + ", so the client discards it",
		Fix: "connect to {source}, or let the reply pass the NAT or load balancer that the request has passed, " +
			"as masquerading there does",
	},
	{
		ID:       StepReplyBypassesNAT,
		Decision: "does not translate the reply back",
		Reason:   replySource + ", because it bypasses the conntrack entry of the DNAT",
		Fix: "[host:if client and server share a bridge, run `modprobe br_netfilter; " +
			"sysctl -w net.bridge.bridge-nf-call-iptables=1`; otherwise ]masquerade such connections[!host: here]",
	},
	{
		ID:       StepReplyFromWildcard,
		Decision: "sends the reply from another address",
		Reason: replySource +
			", so the client discards it; a UDP socket that is bound to all addresses takes its source from the route to the " +
			"client",
		Fix: "bind the server to {address}[host:; for a port that Docker publishes, write `-p {asked}:PORT/udp`]; " +
			"or let the client use {source}",
	},
	{
		ID:        StepPolicy,
		Blame:     BlameNobody,
		StepCheck: CheckPolicy,
		Decision:  "overlayd drops it as policy_{direction}",
		Reason:    "the {direction} of {container} is isolated by {policies}, and no rule allows {port} {preposition} {peer}",
		Fix:       "{advice}",
	},
	{
		ID:       StepPolicyAudited,
		Decision: "it passes only because of the audit mode",
	},
	{
		ID:       StepPolicyMetadata,
		Decision: "overlayd drops it as policy_egress",
		Reason:   "{peer} is an address of a cloud's metadata service, which {policies} denies to {container}",
		Fix:      "if the container needs the host's credentials, let that policy select only the others",
	},
	{
		ID:       StepPolicyMetadataAudited,
		Decision: "it passes only because of the audit mode",
	},
	{
		ID:     StepPolicyPending,
		Reason: "overlayd does not know all labels or policies of {container} yet, so it is closed",
		Fix:    "try again in some seconds; if it lasts, see the log of overlayd on its host",
	},
	{
		ID: StepPolicyHeld,
		Reason: "the managers have gone back to an older state, and only one of the two states allows {port} {preposition} {peer}: " +
			"in the other, the {direction} of {container} is isolated by {policies}",
		Fix: "run `overlayctl doctor` on the host of {container}, which prints the command that ends the hold",
	},
})
