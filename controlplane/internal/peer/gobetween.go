package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// goBetweenPath takes a POST whose body and answer are the two directions of a TCP connection to any manager.
	goBetweenPath = "/overlayd/relay"
	// indirectHost is the host name in requests through a go-between. It tells the manager that their source address is not the
	// caller's.
	indirectHost = "relayed.invalid"
	// maxPassed is how many connections a go-between passes on at a time.
	maxPassed = 16
)

// Through returns a Target that reaches a manager through another node, the go-between. TLS is end to end, so that need not be
// trusted.
func (c *Client) Through(via *statev1.Node, limit time.Duration) Target {
	return func(ctx context.Context, f Func) error {
		return c.Node(via, limit)(ctx, func(ctx context.Context, between Conn) error {
			near, far := net.Pipe()
			defer near.Close()
			res, err := between.do(ctx, http.MethodPost, goBetweenPath, far)
			if err != nil {
				return err
			}
			var copying sync.WaitGroup
			defer copying.Wait()
			defer res.Body.Close()
			defer near.Close()
			if res.StatusCode != http.StatusOK {
				return fmt.Errorf("it does not relay: %s", res.Status)
			}
			copying.Go(func() {
				_, _ = io.Copy(far, res.Body) // the call reports a connection that ends early
				far.Close()
			})
			tunnel := &wire.Network{Dial: func(context.Context, string) (net.Conn, error) { return near, nil }}
			conn, err := tunnel.Connect(ctx, "a manager", c.indirectTLS(), ProtocolAPI)
			if err != nil {
				return err
			}
			dial := Dialer(func(context.Context) (*tls.Conn, error) { return conn, nil })
			return f(ctx, newConn(dial.transport(wire.Allowance(ctx)), indirectHost))
		})
	}
}

// indirectTLS accepts only nodes that are managers in the replica. The go-between chooses who answers, and a demoted node may
// still have a manager's certificate.
func (c *Client) indirectTLS() *tls.Config {
	cfg := c.Creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER})
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := verify(cs); err != nil {
			return err
		}
		other, err := identity.Peer(cs)
		if err == nil && !IsManager(c.Replica.Node(other.NodeID)) {
			err = fmt.Errorf("node %s is not a known manager", other.NodeID)
		}
		return err
	}
	return cfg
}

// GoBetweenHandler serves Through for other nodes.
func (c *Client) GoBetweenHandler() (pattern string, _ http.Handler) {
	slots := semaphore.NewWeighted(maxPassed)
	return "POST " + goBetweenPath, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !slots.TryAcquire(1) {
			http.Error(w, "this node relays too many connections", http.StatusTooManyRequests)
			return
		}
		defer slots.Release(1)
		ctx, cancel := context.WithTimeout(r.Context(), QuickTimeout)
		conn, err := wire.First(ctx, c.ManagerAddresses(), c.Network.DialTCP)
		cancel()
		if err != nil {
			http.Error(w, "this node reaches no manager", http.StatusBadGateway)
			return
		}
		var copying sync.WaitGroup
		defer copying.Wait()
		defer r.Body.Close()
		defer conn.Close()
		out, end := http.NewResponseController(w), time.Now().Add(SyncTimeout)
		if conn.SetDeadline(end) != nil || out.SetWriteDeadline(end) != nil || out.Flush() != nil {
			return
		}
		// The two ends detect errors themselves.
		copying.Go(func() {
			_, _ = io.Copy(conn, r.Body)
			conn.Close()
		})
		_, _ = io.Copy(flushing{w, out}, conn)
	})
}

// flushing sends each write at once.
type flushing struct {
	w   io.Writer
	out *http.ResponseController
}

func (f flushing) Write(b []byte) (int, error) {
	n, err := f.w.Write(b)
	if err == nil {
		err = f.out.Flush()
	}
	return n, err
}
