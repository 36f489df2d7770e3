package underlay

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// refusal records that the kernel rejects UDP GSO towards a peer with EIO. That happens while IPsec covers the peer
// and, before Linux 6.11, while the egress device has checksum offload off.
type refusal struct {
	peer   netip.Addr
	now    atomic.Bool
	logged atomic.Bool // already logged
}

// refusalOf returns the GSO state of a peer, creating it if needed.
func (e *Endpoint) refusalOf(peer netip.Addr) *refusal {
	e.mu.Lock()
	defer e.mu.Unlock()
	r := e.refusals[peer]
	if r == nil {
		r = &refusal{peer: peer}
		e.refusals[peer] = r
	}
	return r
}

// refuse notes that the kernel has refused to segment.
func (e *Endpoint) refuse(r *refusal) {
	r.now.Store(true)
	if r.logged.CompareAndSwap(false, true) {
		e.log.Warn(
			"no UDP segmentation offload towards this peer, so throughput is lower: IPsec covers it, "+
				"or checksum offload is off at the device",
			"peer", r.peer, "address", e.Local, "error", unix.EIO)
	}
}

// Refused returns the peers for which the kernel has rejected UDP GSO. Their datagrams are sent individually.
func (e *Endpoint) Refused() (peers []netip.Addr) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for a, r := range e.refusals {
		if r.now.Load() {
			peers = append(peers, a)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// Retry turns UDP GSO back on for all peers. Call it when devices or IPsec policies may have changed.
func (e *Endpoint) Retry() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, r := range e.refusals {
		r.now.Store(false)
	}
}
