package cause

// The causes that concern the data of containers.
const (
	SplitData       ID = "split_data"
	SplitDataUnread ID = "split_data.unread"
)

var _ = register([]Entry{
	{
		ID:       SplitData,
		Severity: risk, // the members of a clustered database have their own volumes on purpose
		Problem: "the name {name}[also: (also {also})] on network {network} leads to containers with separate data: {containers}" +
			"[unread:; the volumes of {unread} are unknown]",
		Effect: "clients see different data from one connection to the next, unless these containers replicate it themselves",
		Fix: "run the service once, on the host that has the data you need. To keep {kept}: {commands}. That deletes no data. " +
			"`docker compose up` starts a copy again, unless you add --no-deps and name the other services. " +
			"If the copies are meant to differ, give them different names",
	},
	{
		ID: SplitDataUnread,
		Problem: "the name {name}[also: (also {also})] on network {network} may lead to containers with separate data: " +
			"it leads to {containers}, and the volumes of {unread} are unknown",
		Effect: "if their data is separate, clients see different data from one connection to the next",
		Fix: "look at the mounts of each container with `docker inspect`. If they are separate, run the service on one host, " +
			"or give the copies different names",
	},
})
