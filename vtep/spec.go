package vtep

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/policy"
)

// NetworkSpec is the desired state of a network with a sandbox. See VTEP.Apply.
type NetworkSpec struct {
	// Network is identified by its name. Peers, Mappings and FloodRate may change; the other fields are fixed.
	Network
	// Partial means that Mappings has only new and changed mappings, and Unmapped the removed ones. A network may have
	// 100,000. Otherwise Mappings has all.
	Partial  bool
	Unmapped []addr.MAC

	// Attachments are all interfaces of the network on this host. The gateway interface, with Router set, comes first.
	// Attachment.Interface counts only when an interface is created or adopted.
	Attachments []Attachment
	// Keep has the IDs of further interfaces, which stay as they are, whether attached or left by an earlier process.
	Keep []string
	// DetachLeftovers removes the other interfaces of an earlier process at once, and not at Prune. Policy does not name them, so they
	// would be open until then.
	DetachLeftovers bool
	// Check has the IDs of attachments that are compared with the kernel and repaired before Apply returns.
	Check []string
	// Routed is set if the host routes for an address block through one of the attachments.
	Routed *RoutedSpec
	// Policy is the network policy for the attachments, which it names by their IDs. nil = none. Only overlayd itself can set it.
	Policy *policy.Filter
	// Released are the addresses that have lost their owner since the last spec. Policy forgets their connections.
	Released []netip.Addr
}

// NetworkResult is the result of applying a NetworkSpec.
type NetworkResult struct {
	// Err is a failure of the network as a whole. The next spec must not be Partial.
	Err error
	// Attachments are in the order of the spec. It is nil if the network does not exist.
	Attachments []AttachmentResult
}

// AttachmentResult is the result of applying an Attachment.
type AttachmentResult struct {
	Attached
	// Err is why the interface could not be created, updated or checked. It wraps link.ErrNotConnected if an interface
	// that was handed over is gone.
	Err error
	// PortErr is why ports are not published. A changed list of an attached interface is applied as a whole or not at
	// all, and PortErr then wraps a *ConfigError with the field "publish[i]". A new or adopted interface gets the ports that are
	// free, and each later Apply tries the others again.
	PortErr error
}
