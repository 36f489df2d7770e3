package forward

import (
	"maps"
	"slices"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// keys holds a view's encryption keys. Workers read them without a lock. The caller manages their lifetimes.
type keys struct {
	sealing []*seal.Sealing     // indexed by VTEPID; a nil or missing entry means no key
	opening map[uint32]*opening // by key index
}

// opening is a receive key and the VTEP that it authenticates.
type opening struct {
	*seal.Opening
	vtep fdb.VTEPID
}

// SealWith sets the send key for a VTEP, starting with the next batch. s needs one lane per worker. If s is nil,
// encrypted networks drop their frames for that VTEP.
func (t *Tables) SealWith(id fdb.VTEPID, s *seal.Sealing) {
	t.changeKeys(func(k *keys) {
		k.sealing = slices.Clone(k.sealing)
		for int(id) >= len(k.sealing) {
			k.sealing = append(k.sealing, nil)
		}
		k.sealing[id] = s
	})
}

// OpenWith adds the receive key o. Frames that it decrypts are attributed to VTEP id, regardless of the outer source
// address. It returns false if the key index is in use.
func (t *Tables) OpenWith(id fdb.VTEPID, o *seal.Opening) (free bool) {
	t.changeKeys(func(k *keys) {
		if _, taken := k.opening[o.Index()]; taken {
			return
		}
		free = true
		k.opening = maps.Clone(k.opening)
		if k.opening == nil {
			k.opening = map[uint32]*opening{}
		}
		k.opening[o.Index()] = &opening{o, id}
	})
	return free
}

// CloseKeys removes the receive keys with these indices, starting with the next batch.
func (t *Tables) CloseKeys(indices ...uint32) {
	t.changeKeys(func(k *keys) {
		k.opening = maps.Clone(k.opening)
		for _, i := range indices {
			delete(k.opening, i)
		}
	})
}

// changeKeys publishes a view with modified keys. It skips the change callback, because the fast path does not use
// keys.
func (t *Tables) changeKeys(change func(*keys)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := *t.view.Load()
	change(&next.keys)
	t.view.Store(&next)
}
