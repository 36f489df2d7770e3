package keyexchange

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep"
)

// A call to a node behind NAT needs a hub, and the VTEP's path to that node may need none. So a request whose calls have brought no key
// also runs over that path, in a stream. The first key wins.

// callsHeadStart is how long only calls ask for a key. It is also the pause between two streams.
const callsHeadStart = time.Second

// pathVTEP is a VTEP that carries parcels on its paths.
type pathVTEP interface {
	SendParcel(peer netip.Addr, content []byte)
	OnParcel(f func(peer netip.Addr, content []byte))
}

// pathCluster is a Cluster that agrees on keys over any connection.
type pathCluster interface {
	CrossesNAT(node string) bool
	SealKeyOver(conn net.Conn, node string, askBack bool) (seal.Key, error)
	ServeSealKey(conn net.Conn) error
}

var (
	_ pathVTEP    = (*vtep.VTEP)(nil)
	_ pathCluster = (*controlplane.Node)(nil)
)

// usePaths makes the streams use the paths of v, if it has any.
func (r *Exchange) usePaths(v VTEP) {
	paths, ok := v.(pathVTEP)
	if !ok {
		r.paths.Store(nil)
		return
	}
	r.paths.Store(&paths)
	paths.OnParcel(r.streams.Receive)
}

func (r *Exchange) sendSegment(peer netip.Addr, segment []byte) {
	if paths := r.paths.Load(); paths != nil {
		(*paths).SendParcel(peer, segment)
	}
}

// askOverPath asks for a key over the VTEP's path, until the request ends. Between ordinary nodes it does nothing: their calls need no
// third node, and a firewall that stops them may be intended.
func (r *Exchange) askOverPath(q *request) {
	cp, ok := r.cp.(pathCluster)
	for ok && loop.Sleep(q.ctx, callsHeadStart) && cp.CrossesNAT(q.id) {
		k, err := r.fetchOverPath(cp, q)
		if err == nil {
			r.end(q, k, nil)
		} else if q.ctx.Err() == nil {
			r.log.Debug("a node gives no key over the data path", "peer", q.address, "error", err)
		}
	}
}

func (r *Exchange) fetchOverPath(cp pathCluster, q *request) (seal.Key, error) {
	conn, err := r.streams.Dial(q.ctx, q.address)
	if err != nil {
		return seal.Key{}, err
	}
	r.mu.Lock()
	askBack := q.peer.needsKey(r.keyless)
	r.mu.Unlock()
	return cp.SealKeyOver(conn, q.id, askBack)
}

// servePaths answers the requests that come over the VTEP's paths, until ctx ends.
func (r *Exchange) servePaths(ctx context.Context) {
	cp, ok := r.cp.(pathCluster)
	if !ok {
		return
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	for {
		conn, err := r.streams.Accept(ctx)
		if err != nil {
			return
		}
		serving.Go(func() {
			if err := cp.ServeSealKey(conn); err != nil {
				r.log.Debug("gave a node no key over the data path", "peer", conn.RemoteAddr(), "error", err)
			}
		})
	}
}
