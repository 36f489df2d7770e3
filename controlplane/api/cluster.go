package api

import (
	"context"
	"io"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Values of the enum-like string fields in overlayd.v1.
const (
	RoleWorker  = "worker"
	RoleManager = "manager"

	AvailabilityActive = "active"
	AvailabilityDrain  = "drain"

	// Values of Node.status.
	NodeReady   = "ready"
	NodeDown    = "down"
	NodeUnknown = "unknown"

	// Values of Node.manager_status and Manager.status.
	ManagerLeader      = "leader"
	ManagerReachable   = "reachable"
	ManagerUnreachable = "unreachable"

	// ThisNode selects the local node in ListEndpointsRequest.node. It is not a valid node name.
	ThisNode = "."

	// Values of Endpoint.status.
	EndpointAttached = "attached"
	EndpointPending  = "pending"
	EndpointDetached = "detached"
)

// Limits of overlayd.v1.ClusterService.
const (
	// MaxEndpoints is the default and maximum number of endpoints per page.
	MaxEndpoints = 16384
	// MaxChunk bounds one chunk of a backup, in bytes.
	MaxChunk = 64 << 10
)

// Membership creates, joins and leaves a cluster.
type Membership interface {
	Init(context.Context, *overlaydv1.InitRequest) (*overlaydv1.InitResponse, error)
	Join(context.Context, *overlaydv1.JoinRequest) (*overlaydv1.JoinResponse, error)
	Leave(context.Context, *overlaydv1.LeaveRequest) (*overlaydv1.LeaveResponse, error)
}

// Tokens manages the join tokens.
type Tokens interface {
	GetTokens(context.Context, *overlaydv1.GetTokensRequest) (*overlaydv1.GetTokensResponse, error)
	RotateToken(context.Context, *overlaydv1.RotateTokenRequest) (*overlaydv1.RotateTokenResponse, error)
}

// Members manages the nodes of a cluster.
type Members interface {
	GetClusterStatus(context.Context, *overlaydv1.GetClusterStatusRequest) (*overlaydv1.GetClusterStatusResponse, error)
	ListNodes(context.Context, *overlaydv1.ListNodesRequest) (*overlaydv1.ListNodesResponse, error)
	GetNode(context.Context, *overlaydv1.GetNodeRequest) (*overlaydv1.GetNodeResponse, error)
	UpdateNode(context.Context, *overlaydv1.UpdateNodeRequest) (*overlaydv1.UpdateNodeResponse, error)
	RemoveNode(context.Context, *overlaydv1.RemoveNodeRequest) (*overlaydv1.RemoveNodeResponse, error)
}

// Networks manages the networks of a cluster.
type Networks interface {
	CreateNetwork(context.Context, *overlaydv1.CreateNetworkRequest) (*overlaydv1.CreateNetworkResponse, error)
	ListClusterNetworks(context.Context, *overlaydv1.ListClusterNetworksRequest) (*overlaydv1.ListClusterNetworksResponse, error)
	GetNetwork(context.Context, *overlaydv1.GetNetworkRequest) (*overlaydv1.GetNetworkResponse, error)
	RemoveNetwork(context.Context, *overlaydv1.RemoveNetworkRequest) (*overlaydv1.RemoveNetworkResponse, error)
}

// Endpoints manages the endpoints of a cluster.
type Endpoints interface {
	AddEndpoint(context.Context, *overlaydv1.AddEndpointRequest) (*overlaydv1.AddEndpointResponse, error)
	// ListEndpoints returns up to page_size endpoints with an ID above page_token, sorted by ID. If more remain, the
	// last ID is the next page token. page_size is between 1 and MaxEndpoints, and page_token is an ID or empty.
	ListEndpoints(context.Context, *overlaydv1.ListEndpointsRequest) (*overlaydv1.ListEndpointsResponse, error)
	RemoveEndpoint(context.Context, *overlaydv1.RemoveEndpointRequest) (*overlaydv1.RemoveEndpointResponse, error)
}

// Ways updates settings of networks and endpoints, such as egress and published ports. It is optional for a Cluster.
type Ways interface {
	UpdateNetwork(context.Context, *overlaydv1.UpdateNetworkRequest) (*overlaydv1.UpdateNetworkResponse, error)
	UpdateEndpoint(context.Context, *overlaydv1.UpdateEndpointRequest) (*overlaydv1.UpdateEndpointResponse, error)
}

// Archive backs up and restores the cluster state.
type Archive interface {
	// Backup writes the full state. Writes fail after the caller disconnects.
	Backup(context.Context, io.Writer) error
	// Restore reads a backup. If the stream is truncated, for example by a disconnect, the reader returns an error
	// other than io.EOF. The reader must not be used after Restore returns.
	Restore(context.Context, io.Reader) (*overlaydv1.RestoreResponse, error)
}

// Upgrader is implemented by a Cluster that keeps its old cluster version until the upgrade is finished.
type Upgrader interface {
	FinishUpgrade(context.Context, *overlaydv1.FinishUpgradeRequest) (*overlaydv1.FinishUpgradeResponse, error)
}

// Cluster is the backend of overlayd.v1.ClusterService. It must be safe for concurrent use. The Server validates each
// request first:
//
//   - Required fields are set, and names, IDs, roles, ports, VNIs and MTUs are valid.
//   - IP addresses, prefixes and MAC addresses are canonical (netip's String; lower-case hexadecimal with colons).
//     Prefixes have no host bits, and each gateway is a host address in its subnet.
//   - CreateNetworkRequest.Gateways is empty or parallel to the subnets, with "" for none.
//   - Published ports have the form of portspec.Spec.String.
//   - A RestoreRequest has at most MaxChunk bytes.
//
// A Cluster may also implement Upgrader. Its error messages are shown to the operator. Use Errorf to give an error a
// Kind; other errors are reported as internal. The context ends when the caller disconnects or the call times out.
type Cluster interface {
	Membership
	Tokens
	Members
	Networks
	Endpoints
	Archive
}
