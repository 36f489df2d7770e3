package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"net/netip"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/wire"
)

// Greet calls the node at host:port, so that each of the two records where the other is. It returns that node, and the managers that
// it knows. With the id "", any other node of the cluster may answer.
func (c *Client) Greet(ctx context.Context, id, address string) (identity.Identity, []Manager, error) {
	return c.GreetAfter(ctx, id, address, nil)
}

// Errand makes further requests on the connection of a greeting, which saves a slow line two round trips.
type Errand func(ctx context.Context, other identity.Identity, to Target)

// GreetAfter is Greet that first runs an errand, which may be nil.
func (c *Client) GreetAfter(ctx context.Context, id, address string, first Errand) (identity.Identity, []Manager, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout+wire.Allowance(ctx))
	defer cancel()
	conn, err := c.Dial(ctx, identity.Expect{NodeID: id, Overdue: true}, address, ProtocolAPI)
	if err != nil {
		return identity.Identity{}, nil, err
	}
	defer conn.Close()
	other, idErr := identity.Peer(conn.ConnectionState())
	at, addressErr := netip.ParseAddrPort(conn.RemoteAddr().String())
	if err := errors.Join(idErr, addressErr); err != nil {
		return other, nil, err
	}
	// Record it even if the request fails. A node that was removed, or whose certificate is overdue, needs a manager too.
	c.answeredAt(other.NodeID, at)
	to := Dialed(address, 0, func(context.Context) (*tls.Conn, error) { return conn, nil })
	var res *peerv1.GetManagersResponse
	err = to(ctx, func(ctx context.Context, open Conn) (err error) {
		if first != nil {
			first(ctx, other, func(ctx context.Context, f Func) error { return f(ctx, open) })
		}
		res, err = open.GetManagers(ctx, &peerv1.GetManagersRequest{})
		return err
	})
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		err = nil // its release does not have the call
	}
	return other, ManagersFromWire(res.GetManagers()), err
}
