package cause

import "strings"

// Blame says whose fault it is if the trace of failing attempts ends at a step.
type Blame int

// The values of Blame.
const (
	BlameHost    Blame = iota // the host or the cluster is at fault
	BlameNobody               // overlayd stops the packet because it is configured to
	BlameServer               // the host works, and nothing serves that address or port
	BlameVacancy              // nobody answers for the address, which may belong to no container
	BlameUplink               // the host has no route, and may not be meant to have one
	BlameRule                 // a firewall rule drops the packet, and may be meant to
)

// Harm says which traffic the fault of a finding breaks.
type Harm int

// The values of Harm.
const (
	HarmsSubjects     Harm = iota // that of the finding's subjects
	HarmsLargePackets             // full-size packets
	HarmsSubnet                   // that to Cause.Subnet
	HarmsDevice                   // that which the host routes by Cause.Device
	HarmsSwarm                    // that to the containers on other nodes of a Swarm
	HarmsPings                    // only pings, because the kernel has dropped nothing else
	HarmsRouted                   // any that the host routes
)

// Blame returns the column of that name.
func (id ID) Blame() Blame { return column(id, func(e Entry) Blame { return e.Blame }) }

// Harm returns the column of that name.
func (id ID) Harm() Harm { return column(id, func(e Entry) Harm { return e.Harm }) }

// column returns the value of id, or else of its nearest parent that has one. So it also knows the variants of a newer release.
func column[T ~int](id ID, of func(Entry) T) T {
	value, dot := of(table()[id]), strings.LastIndexByte(string(id), '.')
	if value != 0 || dot < 0 {
		return value
	}
	return column(id[:dot], of)
}
