package replica

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Replica is this node's replica of the public state.
type Replica struct {
	Tables *state.Replica // for reading; watchers miss a change that does not go through the hub
	hub
	Forks Forks // nil = none are known; set it before the first use

	file      string
	saveMu    sync.Mutex    // serialises writing and removing the file
	synced    gossip.Digest // digest at the last fsync; zero = the file may be older
	needed    atomic.Uint64 // see Require; 0 = any index will do
	neededSum uint64        // the sum of the replica at needed; 0 = unknown
}

// Forks remembers across restarts that the managers have left a history, and use its indexes again.
type Forks interface {
	// ReplicaSaved is called when the file has the replica at a position, or a newer one.
	ReplicaSaved(index, sum uint64)
	// AbandonedIndex returns the highest index that this node has had of such a history, or 0.
	AbandonedIndex() uint64
}

// New returns an empty replica that is stored in file.
func New(file string) *Replica {
	r := &Replica{Tables: state.NewReplica(), file: file}
	r.hub = hub{whole: r.whole, watchers: map[*Watcher]struct{}{}}
	return r
}

// Digest describes the replica for the gossip.
func (r *Replica) Digest() gossip.Digest {
	index, sum := r.Tables.Position()
	return gossip.Digest{Index: index, Sum: sum}
}

func (r *Replica) whole() (uint64, []*statev1.Delta) {
	index := r.Tables.Index()
	var out []*statev1.Delta
	for _, x := range r.Tables.Networks() {
		out = append(out, &statev1.Delta{Index: x.Index, Network: x})
	}
	for _, x := range r.Tables.Nodes() {
		out = append(out, &statev1.Delta{Index: x.Index, Node: x})
	}
	for _, x := range r.Tables.Endpoints("", "") {
		out = append(out, &statev1.Delta{Index: x.Index, Endpoint: x})
	}
	for _, x := range r.Tables.Policies() {
		out = append(out, &statev1.Delta{Index: x.Index, Policy: x})
	}
	return index, out
}

// Load reads the file, if there is one. Call it before Watch.
func (r *Replica) Load() error {
	f, err := os.Open(r.file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = r.Tables.Load(bufio.NewReader(f))
	if err != nil {
		return fmt.Errorf("%s: %w", r.file, err)
	}
	return nil
}

// Require empties a replica that is older than an index, and reports whether it has discarded anything. The next state is then a whole
// one with at least that index, or the leader's. sum is that of the replica at the index, or 0. Call it after Load and before Watch.
func (r *Replica) Require(index, sum uint64) (discarded bool) {
	saved := r.Tables.Index()
	if saved >= index {
		return false
	}
	r.Tables.Clear()
	r.needed.Store(index)
	r.neededSum = sum
	return saved > 0
}

// Save writes the file, unless the replica is empty or already on disk. wait adds an fsync.
func (r *Replica) Save(wait bool) error {
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	at := r.Digest() // read first: the file may be newer than this, never older
	if at.Index == 0 {
		return nil
	}
	if err := r.write(at, wait); err != nil {
		return err
	}
	if r.Forks != nil {
		r.Forks.ReplicaSaved(at.Index, at.Sum)
	}
	return nil
}

// write replaces the file, unless it has the given digest already. r.saveMu is held.
func (r *Replica) write(at gossip.Digest, wait bool) error {
	if at == r.synced {
		return nil
	}
	write := durable.WriteSoon
	if wait {
		write = durable.Write
	}
	r.synced = gossip.Digest{}
	err := write(r.file, func(w io.Writer) error {
		_, err := r.Tables.WriteTo(w)
		return err
	})
	if err == nil && wait {
		r.synced = at
	}
	return err
}

// Clear removes the file, calls before, and empties the replica. Watchers are blocked during the last two steps.
func (r *Replica) Clear(before func()) error {
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	r.synced = gossip.Digest{}
	err := os.RemoveAll(r.file)
	r.reset(func() {
		before()
		r.Tables.Clear()
		r.needed.Store(0)
	})
	return err
}
