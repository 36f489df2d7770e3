package pathmtu

import (
	"cmp"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// outgoing is a queued message.
type outgoing struct {
	hop
	message probe.Message
	length  int  // of the UDP payload
	zero    bool // without a checksum
	source  *int // index of its source port; nil = any working port
}

// outbox holds the messages to be sent.
type outbox struct {
	host     *localHost
	counters *Counters
	queued   []outgoing
}

// emit queues a message under the address by which the others know this node, and counts its bytes.
func (b *outbox) emit(o outgoing) {
	o.message.Sender = cmp.Or(b.host.self, o.local)
	b.counters.BytesSent += uint64(headersLen(o.remote) + o.length)
	b.queued = append(b.queued, o)
}

// news holds the pending calls of the owner's callbacks, which run without the lock.
type news struct {
	trainRequests []probe.Message // for Config.Invited
	rekeyed       []uint64        // nonces for Config.Rekeyed and Config.Replayed
	keyless       []netip.Addr    // for Config.Keyless
	parcels       []parcel        // for the function of OnParcel
	changes       []Choice        // for Config.Changed
	liveness      bool            // the Liveness of a peer has changed
}

// tellRequests passes on the control messages of peers.
func (n *news) tellRequests(cfg *Config) {
	for _, m := range n.trainRequests {
		if cfg.Invited != nil {
			cfg.Invited(m.Nonce, m.Type == probe.Trains)
		}
	}
	for _, nonce := range n.rekeyed {
		switch index, seen := uint32(nonce), uint32(nonce>>32); {
		case seen == 0 && cfg.Rekeyed != nil:
			cfg.Rekeyed(index)
		case seen != 0 && cfg.Replayed != nil:
			cfg.Replayed(index, seen)
		}
	}
	for _, peer := range n.keyless {
		if cfg.Keyless != nil {
			cfg.Keyless(peer)
		}
	}
	n.trainRequests, n.rekeyed, n.keyless = n.trainRequests[:0], n.rekeyed[:0], n.keyless[:0]
}

// tellChanges passes on what has changed about the paths. livenessChanged may be nil.
func (n *news) tellChanges(changed func(Choice), livenessChanged func()) {
	for _, c := range n.changes {
		changed(c)
	}
	if n.liveness && livenessChanged != nil {
		livenessChanged()
	}
	n.changes, n.liveness = n.changes[:0], false
}
