package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// MinShare is the minimum timeout per manager when several share one deadline.
	MinShare = 500 * time.Millisecond
	// maxNamed is how many nodes an error names.
	maxNamed = 10
)

// Client calls the other nodes. Set its exported fields before the first use.
type Client struct {
	Directory
	Creds     *identity.Current
	Network   *wire.Network // nil = the host's network
	Log       *slog.Logger
	Transport func(Manager) *http.Transport // for simulations; nil = TLS over Network
	Clocks    Clocks
	Line      Line // nil = every line is fast, and this node never rests

	mu         sync.Mutex
	transports map[Manager]keptTransport
}

// keptTransport has the connections to one manager.
type keptTransport struct {
	*http.Transport
	allowance time.Duration // in the timeout of its pings
}

// Connect opens a connection to the first address at which the expected node answers.
func (c *Client) Connect(ctx context.Context, expect identity.Expect, addresses ...string) (*tls.Conn, error) {
	return c.Network.ConnectAny(ctx, addresses, c.Creds.ClientTLS(expect), ProtocolAPI)
}

// AnonymousTLS verifies the other node, but presents no certificate. Nodes refuse the certificate of a removed node.
func (c *Client) AnonymousTLS(expect identity.Expect) *tls.Config {
	cfg := c.Creds.ClientTLS(expect)
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return new(tls.Certificate), nil }
	return cfg
}

// Dial connects to one address and accepts only the expected node. If another node answers, Dial records the address
// for that node.
func (c *Client) Dial(ctx context.Context, expect identity.Expect, address, protocol string) (*tls.Conn, error) {
	cfg := c.Creds.ClientTLS(expect)
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs)
		other, _ := identity.Peer(cs) // verified if it is another node
		if at, bad := netip.ParseAddrPort(address); bad == nil && errors.Is(err, identity.ErrOtherNode) {
			c.Seen(other.NodeID, at.Addr())
		}
		return err
	}
	conn, err := c.Network.Connect(ctx, address, cfg, protocol)
	if err != nil || expect.NodeID != "" {
		return conn, err
	}
	// This comes after the handshake, because this node's own listener would log a failed one as a refused connection.
	if other, _ := identity.Peer(conn.ConnectionState()); other.NodeID == c.Self.ID {
		return nil, errors.Join(fmt.Errorf("it is this node itself: %w", identity.ErrOtherNode), conn.Close())
	}
	return conn, nil
}

// DialManager connects to the first address of a manager that answers. Without an ID it accepts any manager there,
// because a manager that was restored on the same host has a new ID.
func (c *Client) DialManager(ctx context.Context, m Manager, protocol string) (*tls.Conn, error) {
	return wire.First(ctx, c.AddressesOf(m), func(ctx context.Context, address string) (*tls.Conn, error) {
		// After a long outage of all managers, they must elect a leader before they can renew their certificates.
		expect := identity.Expect{NodeID: m.ID, Role: statev1.Role_ROLE_MANAGER, Overdue: protocol == ProtocolRaft}
		return c.Dial(ctx, expect, address, protocol)
	})
}

// FindManager returns the first of some addresses at which a manager answers. It checks the role after the handshake,
// because a worker at one of them, or this node itself, would log a failed handshake as a refused connection.
func (c *Client) FindManager(ctx context.Context, addresses []string, limit time.Duration) (string, error) {
	ctx, limit = c.Allow(ctx, "", limit)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	type found struct {
		*tls.Conn
		address string
	}
	first, err := wire.First(ctx, addresses, func(ctx context.Context, address string) (found, error) {
		conn, err := c.Connect(ctx, identity.Expect{}, address)
		if err != nil {
			return found{}, err
		}
		if other, _ := identity.Peer(conn.ConnectionState()); other.Role != statev1.Role_ROLE_MANAGER {
			return found{}, errors.Join(identity.ErrOtherRole, conn.Close())
		}
		return found{conn, address}, nil
	})
	if err == nil {
		_ = first.Close() // no request was sent
	}
	return first.address, err
}

// ReachesManager reports whether a connection to a known manager succeeds.
func (c *Client) ReachesManager(ctx context.Context) bool {
	_, err := c.FindManager(ctx, c.ManagerAddresses(), QuickTimeout)
	return err == nil
}

// Reconnect makes further requests use new connections. Connections in use end with their requests.
func (c *Client) Reconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.transports {
		t.CloseIdleConnections()
	}
	c.transports = nil
}

// transport returns the kept Transport for a manager. Its pings have a fixed timeout, so it is replaced when the allowance has changed
// much.
func (c *Client) transport(m Manager, allowance time.Duration) *http.Transport {
	if c.Transport != nil {
		return c.Transport(m)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.transports == nil {
		c.transports = map[Manager]keptTransport{}
	}
	old, exists := c.transports[m]
	if exists && (allowance-old.allowance).Abs() < PingTimeout {
		return old.Transport
	}
	if exists {
		old.CloseIdleConnections()
	}
	dial := Dialer(func(ctx context.Context) (*tls.Conn, error) { return c.DialManager(ctx, m, ProtocolAPI) })
	c.transports[m] = keptTransport{dial.transport(allowance), allowance}
	return c.transports[m].Transport
}

// Node returns a Target for one manager or worker. The connection closes after the call.
func (c *Client) Node(n *statev1.Node, limit time.Duration) Target {
	return c.node(n, limit, c.callAddresses)
}

// Directly is like Node, but uses no hub for a node that should accept connections.
func (c *Client) Directly(n *statev1.Node, limit time.Duration) Target {
	return c.node(n, limit, c.Controls)
}

func (c *Client) node(n *statev1.Node, limit time.Duration, addresses func(*statev1.Node) []string) Target {
	dial := func(ctx context.Context) (*tls.Conn, error) {
		return c.Connect(ctx, identity.Expect{NodeID: n.Id}, addresses(n)...)
	}
	return func(ctx context.Context, f Func) error {
		ctx, limit := c.Allow(ctx, n.Id, limit)
		return Dialed(n.Name, limit, dial)(ctx, f)
	}
}

// Manager returns a Target for one manager. The connection is reused.
func (c *Client) Manager(m Manager, limit time.Duration) Target {
	return func(ctx context.Context, f Func) error {
		ctx, limit := c.Allow(ctx, m.ID, limit)
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		err := f(ctx, newConn(c.Clocks.Reader(m.Address, c.transport(m, wire.Allowance(ctx))), m.Address))
		c.noteAnswer(m.ID, err)
		if err != nil {
			return fmt.Errorf("manager %s: %w", m.Address, err)
		}
		return nil
	}
}

// AnyManager returns a Target that tries the managers in turn. It moves on only if a manager is unreachable, returns a
// transient error, or rejects the request unread. Each attempt is bounded by limit and by its share of the context's
// deadline, so a hung manager does not block the others.
func (c *Client) AnyManager(limit time.Duration) Target {
	return func(ctx context.Context, f Func) error {
		var errs []error
		var unread error // first error from a manager that rejected the request unread
		all := c.Managers()
		for i, m := range all {
			anyThere := Manager{Address: m.Address} // any other manager at this address will do
			err := c.Manager(anyThere, Share(ctx, limit, len(all)-i))(ctx, f)
			c.noteAnswer(m.ID, err)
			switch {
			case err == nil || ctx.Err() != nil:
				return err
			case isUnread(err):
				unread = cmp.Or(unread, err)
			case !IsTransient(err):
				return err
			default:
				errs = append(errs, err)
			}
		}
		if len(errs) == 0 {
			return cmp.Or(unread, Errorf(connect.CodeUnavailable, "no other manager is known"))
		}
		return Errorf(connect.CodeUnavailable, "no manager answers: %w", errors.Join(errs...))
	}
}

// Share returns the timeout of one of n attempts that all have to fit into ctx, and at most limit. It makes fewer
// attempts rather than attempts too short for a distant manager.
func Share(ctx context.Context, limit time.Duration, n int) time.Duration {
	if end, bounded := ctx.Deadline(); bounded {
		limit = min(limit, max(time.Until(end)/time.Duration(n), MinShare))
	}
	return limit
}

// Versions queries nodes for the highest cluster version that they support. It does not use gossip, which may be stale
// and which any holder of a gossip key could forge.
func (c *Client) Versions(ctx context.Context, nodes []*statev1.Node) []Answer[*statev1.Node, uint32] {
	return AskAll(nodes, func(n *statev1.Node) (uint32, error) { return c.Version(ctx, n, c.Node(n, QuickTimeout)) })
}

// Version is Versions for one node, which to reaches.
func (c *Client) Version(ctx context.Context, n *statev1.Node, to Target) (uint32, error) {
	if n.Id == c.Self.ID {
		return c.Self.Version, nil
	}
	res, err := Ask(ctx, to, Conn.GetRules, &peerv1.GetRulesRequest{})
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		return 1, nil // its release does not have the call
	}
	return res.GetKnown(), err
}

// RequireVersion returns a Refusal that names the nodes which do not confirm support for a cluster version.
func (c *Client) RequireVersion(ctx context.Context, nodes []*statev1.Node, version uint32) error {
	var old, silent, todo []string
	for _, a := range c.Versions(ctx, nodes) {
		switch {
		case a.Value >= version:
		case a.Err != nil:
			c.Log.Debug("cannot ask a node which cluster version it knows", "peer", a.From.Name, "error", a.Err)
			silent = append(silent, a.From.Name)
		default:
			old = append(old, a.From.Name)
		}
	}
	if len(old) > 0 {
		todo = append(todo, "upgrade overlayd on "+names(old))
	}
	if len(silent) > 0 {
		todo = append(todo, "start "+names(silent)+", which cannot be reached, or remove nodes that are permanently gone")
	}
	if len(todo) == 0 {
		return nil
	}
	return Refusef("this needs cluster version %d, and not all nodes have confirmed that they support it: %s",
		version, strings.Join(todo, "; "))
}

func names(list []string) string {
	slices.Sort(list)
	if more := len(list) - maxNamed; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(list[:maxNamed], ", "), more)
	}
	return strings.Join(list, ", ")
}
