package controlplane

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/wire"
)

// Gossip loses batches, cannot carry large ones, and needs keys that rotate. So a worker that reaches no manager asks
// other workers, in two ways. Neither needs trust in them:
//
//   - The other worker relays a TCP connection to a manager. TLS runs from end to end. This gets batches, snapshots
//     and gossip keys. It is not used for changes.
//   - If that worker reaches no manager either, it sends the signed batches of its journal.

const (
	// relayAfter is how long gossip and the managers have to close a gap before other workers are asked.
	relayAfter = 500 * time.Millisecond
	// maxRelayPause is the longest wait between two attempts that bring nothing. Any node can claim to be ahead.
	maxRelayPause = 8 * time.Second
	// reachTime is how long a connection to any manager may take before they count as unreachable.
	reachTime = 2 * time.Second
)

// relayClient keeps a worker up to date through other workers while it reaches no manager.
type relayClient struct {
	member *member
	wake   chan struct{} // capacity 1

	mu     sync.Mutex
	wanted uint64 // highest index that the copy should reach
	ahead  string // ID of the last node that claimed to be ahead

	secretsAt uint64 // index of the secrets that were relayed last; guarded by member.fetching
}

// want asks for the changes up to index. node has them; "" = unknown.
func (r *relayClient) want(index uint64, node string) {
	r.mu.Lock()
	r.wanted, r.ahead = max(r.wanted, index), cmp.Or(node, r.ahead)
	r.mu.Unlock()
	poke(r.wake)
}

// run serves want until ctx ends.
func (r *relayClient) run(ctx context.Context) error {
	m := r.member
	for wait := relayAfter; ; {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
		r.mu.Lock()
		wanted := r.wanted
		r.wanted = 0
		r.mu.Unlock()
		pause(ctx, wait)
		before := m.node.replica.Index()
		if before >= wanted || m.seat.Load() != nil || r.reachesManager(ctx) {
			wait = relayAfter
			continue
		}
		r.catchUp(ctx, wanted)
		if wait = min(2*wait, maxRelayPause); m.node.replica.Index() != before {
			wait = relayAfter
		}
	}
}

func (r *relayClient) reachesManager(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reachTime)
	defer cancel()
	m := r.member
	c, err := m.node.cfg.Simulation.network().ConnectAny(ctx, managerAddresses(m), m.creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER}), protocolAPI)
	if err == nil {
		_ = c.Close() // it was only a probe
	}
	return err == nil
}

// managerAddresses returns the control addresses of the other managers, those that gossip reports dead last.
func managerAddresses(m *member) []string {
	var out []string
	for _, x := range m.managers() {
		out = append(out, m.reached(x)...)
	}
	return out
}

// workers returns a few other workers to ask: first the one that claimed to be ahead, then those that are alive.
func (r *relayClient) workers() []*statev1.Node {
	r.mu.Lock()
	ahead := r.ahead
	r.mu.Unlock()
	m := r.member
	all := slices.DeleteFunc(m.node.replica.Nodes(), func(n *statev1.Node) bool {
		return n.Role == statev1.Role_ROLE_MANAGER || n.Id == m.local.NodeID
	})
	alive := m.node.Alive()
	rank := func(n *statev1.Node) int {
		switch {
		case !alive[n.Id]:
			return 2
		case n.Id != ahead:
			return 1
		}
		return 0
	}
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	slices.SortStableFunc(all, func(a, b *statev1.Node) int { return rank(a) - rank(b) })
	return all[:min(len(all), maxStrangers)]
}

func (r *relayClient) catchUp(ctx context.Context, wanted uint64) {
	m := r.member
	for _, via := range r.workers() {
		err := r.ask(ctx, via, syncTime, func(ctx context.Context, p peerv1connect.PeerServiceClient) error {
			return fetchChanges(ctx, m, p, false)
		})
		if err != nil {
			m.log.Debug("cannot reach a manager through another worker", "peer", via.Name, "error", err)
			if err := r.readJournal(ctx, via); err != nil {
				m.log.Debug("cannot get changes from another worker", "peer", via.Name, "error", err)
			}
		}
		if err == nil || m.node.replica.Index() >= wanted {
			return
		}
	}
}

// fetchKeys gets the gossip keys through another worker. member.fetching is held.
func (r *relayClient) fetchKeys(ctx context.Context) error {
	m := r.member
	var errs []error
	for _, via := range r.workers() {
		err := r.ask(ctx, via, callTimeout, func(ctx context.Context, p peerv1connect.PeerServiceClient) error {
			res, err := p.GetKeys(ctx, &peerv1.GetKeysRequest{Index: max(r.secretsAt, m.secretsAt.Load())})
			if err != nil {
				return err
			}
			if len(res.GossipKeys) == 0 {
				return errors.New("the manager has no keys")
			}
			r.secretsAt = res.Index
			return m.takeKeys(res.GossipKeys, managersFromWire(res.Managers))
		})
		if err == nil {
			return nil
		}
		errs = append(errs, fmt.Errorf("through %s: %w", via.Name, err))
	}
	return errors.Join(errs...)
}

// ask calls a manager through another node.
func (r *relayClient) ask(ctx context.Context, via *statev1.Node, limit time.Duration, ask func(context.Context, peerv1connect.PeerServiceClient) error) error {
	return r.member.callNode(ctx, via, limit, func(ctx context.Context, c *http.Client, at string) error {
		near, far := net.Pipe()
		defer near.Close()
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, at+relayPath, far)
		if err != nil {
			return err
		}
		res, err := c.Do(req)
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
		conn, err := tunnel.Connect(ctx, "a manager", r.managerTLS(), protocolAPI)
		if err != nil {
			return err
		}
		t := transport(func(context.Context, string) (net.Conn, error) { return conn, nil })
		return ask(ctx, peerv1connect.NewPeerServiceClient(&http.Client{Transport: t}, "https://"+relayedHost, connect.WithReadMaxBytes(maxMessage)))
	})
}

// managerTLS accepts only nodes that are managers in the copy. The relay chooses who answers, and a demoted node may
// still have a manager's certificate.
func (r *relayClient) managerTLS() *tls.Config {
	cfg := r.member.creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER})
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := verify(cs); err != nil {
			return err
		}
		peer, err := identity.Peer(cs)
		if err == nil && r.member.node.replica.Node(peer.NodeID).GetRole() != statev1.Role_ROLE_MANAGER {
			err = fmt.Errorf("node %s is no manager that this node knows", peer.NodeID)
		}
		return err
	}
	return cfg
}

// readJournal applies the signed batches that another node has beyond the copy.
func (r *relayClient) readJournal(ctx context.Context, from *statev1.Node) error {
	m := r.member
	return m.callNode(ctx, from, callTimeout, func(ctx context.Context, c *http.Client, at string) error {
		for {
			before := m.node.replica.Index()
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("%s%s?since=%d", at, journalPath, before), nil)
			if err != nil {
				return err
			}
			res, err := c.Do(req)
			if err != nil {
				return err
			}
			var messages [][]byte
			if err = errors.New(res.Status); res.StatusCode == http.StatusOK {
				err = json.NewDecoder(io.LimitReader(res.Body, maxMessage)).Decode(&messages)
			}
			res.Body.Close()
			if err != nil {
				return err
			}
			for _, message := range messages[:min(len(messages), journalPage)] {
				m.deliver(message) // verifies the signature
			}
			if len(messages) < journalPage || m.node.replica.Index() == before {
				return nil
			}
		}
	})
}
