package controlplane

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/wire"
)

// joinCall carries the requests of one join to the managers that the operator has named.
type joinCall struct {
	network *wire.Network
	token   identity.Token
	remotes []string // host:port; the one that has answered last comes first

	inDoubt    string // the last remote that may have added the node without saying so
	calledBack bool   // a manager has connected to this host
}

func newJoinCall(network *wire.Network, t identity.Token, remotes []string) *joinCall {
	c := &joinCall{network: network, token: t}
	for _, remote := range remotes {
		if _, _, err := net.SplitHostPort(remote); err != nil {
			remote = net.JoinHostPort(strings.Trim(remote, "[]"), strconv.Itoa(DefaultControlPort))
		}
		c.remotes = append(c.remotes, remote)
	}
	return c
}

// send tries each manager in turn. It retries while a manager returns a transient error, for example during an
// election. It verifies the CA in the response against the token.
func (c *joinCall) send(ctx context.Context, req *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout+allowanceFor(req))
	defer cancel()
	var final error
	res, err := peer.Retry(ctx, func() (*peerv1.JoinResponse, error) {
		res, err := c.sendOnce(ctx, req)
		if !connect.IsWireError(err) {
			final, err = err, nil // no manager answers, so waiting would only delay the error
		}
		return res, err
	})
	err = cmp.Or(err, final)
	if err != nil {
		return nil, err
	}
	return res, c.token.VerifyCA(res.CaCertificate)
}

func (c *joinCall) sendOnce(ctx context.Context, req *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	var errs []error
	nonce := req.Nonce // a dial may outlast its request
	for i, remote := range c.remotes {
		var connected atomic.Bool
		timeout := peer.Share(ctx, leaderTimeout, len(c.remotes)-i) + allowanceFor(req)
		res, err := peer.Ask(ctx, peer.Dialed(remote, timeout, func(ctx context.Context) (*tls.Conn, error) {
			conn, err := c.network.Connect(ctx, remote, identity.JoinTLS(c.token), peer.ProtocolAPI)
			connected.Store(err == nil)
			if garbled, is := errors.AsType[tls.RecordHeaderError](err); is && bytes.HasPrefix(nonce, garbled.RecordHeader[:]) {
				return nil, syscall.ECONNREFUSED // the remote is this host, which listens only for the call back
			}
			return conn, err
		}), peer.Conn.Join, req)
		if err == nil {
			c.prefer(remote)
			return res, nil
		}
		if r, refused := errors.AsType[Refusal](peer.FromWire(err)); refused {
			return nil, r
		}
		err = fmt.Errorf("join through %s: %w", remote, withAdvice(remote, err))
		if !peer.IsTransient(err) {
			return nil, err
		}
		if connected.Load() {
			c.inDoubt = remote
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

// prefer lets the next request skip the managers that are down.
func (c *joinCall) prefer(remote string) {
	c.remotes = slices.Insert(slices.DeleteFunc(c.remotes, func(r string) bool { return r == remote }), 0, remote)
}

// preferred returns a Target for the first remote.
func (c *joinCall) preferred(cfg *tls.Config) peer.Target {
	remote := c.remotes[0]
	return peer.Dialed(remote, peer.CallTimeout, func(ctx context.Context) (*tls.Conn, error) {
		return c.network.Connect(ctx, remote, cfg, peer.ProtocolAPI)
	})
}

// undo removes the node of req if a manager has added it, although the join has failed. That happens if the answer is lost, or the
// operator interrupts the command. It returns the failure, with advice if the node may remain.
func (c *joinCall) undo(key *identity.Key, req *peerv1.JoinRequest, failure error) error {
	if c.inDoubt == "" {
		return failure
	}
	c.prefer(c.inDoubt)
	if err := c.removeIfAdded(key, req); err != nil {
		return mayRemain(failure, req.Node.Id)
	}
	return failure
}

// mayRemain adds advice to the failure of a join that could not be undone. It gives the ID, because another node may have the name.
func mayRemain(failure error, id string) error {
	return fmt.Errorf("%w; the managers may still list this host: remove it there with `overlayctl node rm --force %s`", failure, id)
}

func (c *joinCall) removeIfAdded(key *identity.Key, req *peerv1.JoinRequest) error {
	ctx, cancel := context.WithTimeout(context.Background(), peer.CallTimeout)
	defer cancel()
	a, err := peer.Get[manager.Membership](ctx, c.preferred(identity.JoinTLS(c.token)), manager.MembershipPath+"?node="+req.Node.Id)
	if err != nil || !a.Member {
		return err
	}
	// Only the node may remove itself. A repeated request changes nothing, and brings its certificate.
	req.AskSource, req.Nonce = false, nil
	res, err := c.send(ctx, req)
	if err != nil {
		return err
	}
	creds, err := issuedCredentials(key, req.Node.Id, res)
	if err != nil {
		return err
	}
	return c.withdraw(creds)
}

// withdraw removes a new node from the cluster. It takes the way that has worked, because the join may have failed for lack of another.
func (c *joinCall) withdraw(creds *identity.Credentials) error {
	ctx, cancel := context.WithTimeout(context.Background(), peer.CallTimeout)
	defer cancel()
	req := &peerv1.ProposeRequest{Command: manager.RemoveNode(creds.NodeID(), true)}
	manager.Complete(req.Command)
	to := c.preferred(identity.NewCurrent(creds).ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER}))
	res, err := peer.Retry(ctx, func() (*peerv1.ProposeResponse, error) { return peer.Ask(ctx, to, peer.Conn.Propose, req) })
	if err != nil {
		return err
	}
	return peer.RefusalOf(res.Result.GetError())
}

// issuedCredentials returns the credentials that a manager has issued to a new node.
func issuedCredentials(key *identity.Key, nodeID string, res *peerv1.JoinResponse) (*identity.Credentials, error) {
	creds, err := identity.NewCredentials(key, res.Certificate, res.CaCertificate)
	if err != nil {
		return nil, fmt.Errorf("the certificate that the manager issued: %w", err)
	}
	creds, _, err = creds.Follow(res.Authorities)
	if err != nil {
		return nil, err
	}
	if creds.NodeID() != nodeID {
		return nil, fmt.Errorf("the manager issued a certificate for node %s to node %s", creds.NodeID(), nodeID)
	}
	return creds, nil
}

// withAdvice replaces a connection error with advice for the operator.
func withAdvice(remote string, err error) error {
	advice := ""
	host, _, _ := net.SplitHostPort(remote)
	var name *net.DNSError
	switch {
	case errors.As(err, &name):
		advice = fmt.Sprintf("the name %s cannot be resolved: give the address", host)
	case errors.Is(err, syscall.ECONNREFUSED):
		advice = fmt.Sprintf("nothing listens there: the port is %d unless that host's configuration says otherwise, "+
			"and `overlayctl init` has to have run there", DefaultControlPort)
	case errors.Is(err, identity.ErrOtherRole):
		advice = "that host is a worker: join through a manager, which `overlayctl node ls` there lists"
	case connect.CodeOf(err) == connect.CodeDeadlineExceeded && !connect.IsWireError(err):
		advice = "it does not answer: is its control port, TCP, open in the firewalls?"
	default:
		return err
	}
	return connect.NewError(connect.CodeOf(err), errors.New(advice))
}
