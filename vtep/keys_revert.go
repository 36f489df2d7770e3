package vtep

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/internal/revert"
)

// A virtual machine that is reverted to a snapshot has its old keys and counters back. It would repeat nonces, and
// accept datagrams a second time. So the keyring forgets all keys at any sign of a revert: a new VM generation ID, a
// jump of the clock, or a receiver that has seen more datagrams than this host remembers sending.

// renewReplayedAfter is the age from which a key is replaced if its receiver reports replays that prove no revert. It
// limits the cost of a network that duplicates packets.
const renewReplayedAfter = 10 * time.Second

// watchGeneration forgets all keys whenever the VM generation ID changes, until ctx ends.
func (k *keyring) watchGeneration(ctx context.Context) {
	err := revert.WatchGeneration(ctx, revert.KernelLog, func() { k.reset("the VM generation ID changed") })
	if err != nil {
		k.log.Info("cannot read the kernel log; a revert to a VM snapshot is detected later (grant CAP_SYSLOG)", "error", err)
	}
}

// reset forgets all keys of all peers.
func (k *keyring) reset(reason string) {
	k.mu.Lock()
	peers := slices.Collect(maps.Keys(k.peers))
	k.mu.Unlock()
	for _, a := range peers {
		k.forget(a)
	}
	k.log.Warn("this host may have been reverted to a snapshot; replacing all keys of encrypted networks", "reason", reason)
	k.wake()
}

// replayed handles a receiver's report that datagrams under a key came twice. seen is the low 32 bits of its
// seal.Opening.Seen.
func (k *keyring) replayed(index, seen uint32) {
	reverted := false
	k.mu.Lock()
	for _, p := range k.peers {
		if p.sealing != nil && p.sealing.Index() == index {
			p.replayed = true
			reverted = reverted || int32(seen-uint32(p.sealing.Datagrams())) > 0
		}
	}
	k.mu.Unlock()
	if reverted {
		k.reset("a peer has seen more datagrams than this host has sent")
	}
	k.wake()
}

// replayedKey tells the sender of sealed datagrams that some came twice.
func (in *socketReader) replayedKey(k *forward.ReplayedKey) {
	if in.mayTell(k.From) {
		in.w.v.prober.Replayed(in.local, k.From, k.Key.Index(), uint32(k.Key.Seen()))
	}
}
