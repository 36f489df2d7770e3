package cause

// The bandwidth limits that the labels of a container ask for. They are no faults.
const (
	BandwidthLimit        ID = "bandwidth_limit"
	StepBandwidthLimit    ID = "bandwidth_limit.applies"
	StepBandwidthUnread   ID = "bandwidth_limit.unread"
	StepBandwidthExceeded ID = "bandwidth_limit.traced"
)

var _ = register([]Entry{
	{
		ID:       BandwidthLimit,
		Severity: notice,
		Problem:  "the limit of the label {label} dropped {amount}[flow:, such as {flow}]",
		Effect:   "the traffic exceeds the limit, so TCP slows down and other packets are lost",
		Fix:      "if that is not intended, change {label}, and create the container again",
	},
	{
		ID:        StepBandwidthLimit,
		StepCheck: "bandwidth",
		Decision:  "[ingress:receives at most {ingress}][both: and ][egress:sends at most {egress}]",
		Reason:    "the packets of {device} pass the limit of {label}, which all its interfaces share",
	},
	{
		ID:        StepBandwidthUnread,
		StepCheck: "bandwidth",
		Decision:  "whether it has a bandwidth limit is unknown",
		Reason:    "{error}",
		Fix:       "run explain again",
	},
	{
		ID:        StepBandwidthExceeded,
		Blame:     BlameNobody,
		StepCheck: "bandwidth",
		Decision:  dropsWhat,
		Reason:    "the container's traffic exceeds the limit of its label {label}",
	},
})
