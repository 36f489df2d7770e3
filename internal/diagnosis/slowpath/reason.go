package slowpath

import (
	"cmp"
	"slices"
)

// ID identifies a reason. Only its name is stable between releases.
type ID uint8

// The IDs. text.go says what each means.
const (
	None ID = iota

	// The BPF programs count these.
	Multicast
	Protocol
	Fragment
	Malformed
	Destination
	Source
	Peer
	OtherDevice
	Firewall
	Oversized
	MSS
	ECN
	UDPGSO
	Batch
	NoTunnelOffload
	RoutedGSO
	KernelRefused
	Ordering
	NotAttached

	// The daemon counts these.
	Disabled
	Encrypted
	Userspace
	Unknown

	// Only peers have these.
	NoRoute
	OutsideUnderlay
	Multipath
	RouteEncap
	RoutingRule
	IPsec
	DeviceType
	ZeroChecksum
	FirewallRule
	FirewallDrop
	FirewallAddress
	NoEntry
	LookupFailed
	Relayed
	TLS

	// Only networks have this one. It applies to some of their ports.
	PortSettings

	NumIDs

	NumInKernel = Disabled // the programs count the IDs below it
	NumCounted  = NoRoute  // Counts has the IDs below it
)

// Reason is an ID with its arguments. The zero value means that no reason is known.
type Reason struct {
	ID     ID
	Device string   // the uplink, or the port of a container
	Rule   string   // of the host's firewall, or the setting of a port
	Error  string   // what has failed
	Exempt []uint32 // VNIs to which the reason does not apply
}

// Counts holds the frames that have taken the slow path, by ID.
type Counts struct{ Out, In [NumCounted]uint64 }

// Add adds other to c.
func (c *Counts) Add(other Counts) {
	for id := range NumCounted {
		c.Out[id] += other.Out[id]
		c.In[id] += other.In[id]
	}
}

// Frames returns the count of both directions.
func (c *Counts) Frames(id ID) uint64 { return c.Out[id] + c.In[id] }

// Ranked returns the IDs that have frames, the most frequent first.
func (c *Counts) Ranked() []ID {
	var ids []ID
	for id := range NumCounted {
		if c.Frames(id) > 0 {
			ids = append(ids, id)
		}
	}
	slices.SortStableFunc(ids, func(a, b ID) int { return cmp.Compare(c.Frames(b), c.Frames(a)) })
	return ids
}
