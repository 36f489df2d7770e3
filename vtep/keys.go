package vtep

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/internal/keys"
)

// Encrypted networks need two keys for each pair of hosts, one for each direction. The VTEP reports missing keys and
// uses the keys it is given; package keys stores them. The key exchange must follow this order:
//
//  1. OnKeysWanted names a peer. This host asks it for a key over an authenticated connection, and sends
//     seal.RandomLen fresh random bytes.
//  2. The peer chooses an index and as many bytes, both at random, makes the key with seal.Derive, calls OpenWith, and only then
//     answers. If the index is taken, it chooses another.
//  3. This host makes the same key and calls SealWith.
//
// Both hosts may do so at once, because the two keys are independent. A lost answer does no harm: the peer forgets a
// key that nobody uses. Keys are never written to disk.

// ErrKeyIndex means that another key has the index already.
var ErrKeyIndex = keys.ErrIndex

// KeyStatus describes the keys that this host shares with a VTEP.
//
// Fields and methods: go doc vtep/internal/keys.Status
type KeyStatus = keys.Status

// Keys returns the state of the keys for all peers of encrypted networks, sorted by address.
func (v *VTEP) Keys() []KeyStatus { return v.keys.Status(v.list.encryptedPeers()) }

// OnKeysWanted makes the VTEP call f with the peers of encrypted networks that need a sending key: there is none, it is
// due (after 120 seconds with traffic, or 256 GiB), or the peer does not know it. f is called at once for a new peer,
// and then every second until SealWith is called. It must not block. Call OnKeysWanted before Run.
//
// With more than pathmtu.FewPeers such peers, f gets only those that frames go to.
func (v *VTEP) OnKeysWanted(f func(peers []netip.Addr)) { v.keys.OnWanted(f) }

// OpenWith accepts datagrams under k as coming from peer, whatever their source address. Call it before peer learns
// k. k must be fresh, or replays would be accepted. Older keys of the peer are accepted until 30 seconds after the
// first datagram under a newer one. The error wraps ErrKeyIndex if the index is taken.
func (v *VTEP) OpenWith(peer netip.Addr, k seal.Key) error {
	id, err := v.keyPeerID(peer)
	if err == nil {
		err = v.keys.Open(id, peer, k, time.Now())
	}
	if err != nil {
		return fmt.Errorf("installing the receiving key for %v (%v): %w", peer, k, err)
	}
	return nil
}

// SealWith replaces the sending key for peer. k must be fresh: the previous key is refused, because its nonces would repeat.
func (v *VTEP) SealWith(peer netip.Addr, k seal.Key) error {
	id, err := v.keyPeerID(peer)
	if err == nil {
		err = v.keys.Seal(id, peer, k, time.Now())
	}
	if err != nil {
		return fmt.Errorf("installing the sending key for %v (%v): %w", peer, k, err)
	}
	v.workers.tablesChanged() // frames may wait for it
	return nil
}

// ForgetKeys forgets all keys of a peer that was removed from the cluster. When it returns, no worker uses them any
// more. OnKeysWanted goes on naming the peer while it takes part in an encrypted network.
func (v *VTEP) ForgetKeys(peer netip.Addr) {
	v.keys.Forget(peer)
	v.locked(v.workers.sync)
}

// MoveKeys keeps the keys of a peer whose address has changed. It forgets those that the new address had.
func (v *VTEP) MoveKeys(from, to netip.Addr) error {
	id, err := v.keyPeerID(to)
	if err != nil {
		return fmt.Errorf("moving the keys of %v to %v: %w", from, to, err)
	}
	v.keys.Move(from, id, to)
	v.workers.tablesChanged() // frames may wait for them
	return nil
}

// keyPeerID returns the ID of a remote VTEP, which need not be a member of any network yet.
func (v *VTEP) keyPeerID(peer netip.Addr) (fdb.VTEPID, error) {
	if err := unicast(peer); err != nil {
		return 0, err
	}
	return v.peers.Add(peer), nil
}

// unknownKey notifies a sender that this host lacks the key for its datagrams. The notice needs path probes. Without
// them the sender rekeys when its key is 120 seconds old.
func (in *socketReader) unknownKey(k *forward.UnknownKey) {
	if in.mayNotify(k.From) {
		in.w.env.prober.Rekey(in.local, k.From, k.Index)
	}
}

// replayedKey notifies a sender that some of its encrypted datagrams were replayed.
func (in *socketReader) replayedKey(k *forward.ReplayedKey) {
	if in.mayNotify(k.From) {
		in.w.env.prober.Replayed(in.local, k.From, k.Key.Index(), uint32(k.Key.Seen()))
	}
}

// mayNotify limits key notices to one per second and address, because the source address can be spoofed.
func (in *socketReader) mayNotify(to netip.Addr) bool {
	at, second := to.As16()[15], in.w.env.now()/1e9+1
	if in.w.env.prober == nil || in.notified[at] == second {
		return false
	}
	in.notified[at] = second
	return true
}
