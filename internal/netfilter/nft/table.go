package nft

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Table keeps one table of nftables in its desired state.
type Table struct {
	id *nftables.Table

	mu         sync.Mutex
	conn       *Conn
	known      *state   // nil = it has to be read
	watcher    *Watcher // nil = every transaction of another socket invalidates known
	generation uint64   // the namespace's generation when known was valid; unused with a watcher
	reread     bool
	owned      bool // see Own
	noTimeouts bool // the kernel has no timeout policies
}

// Open connects to a table, which need not exist.
func Open(family nftables.TableFamily, name string) (*Table, error) {
	conn, err := Dial()
	if err != nil {
		return nil, err
	}
	return &Table{id: &nftables.Table{Family: family, Name: name}, conn: conn}, nil
}

// With opens a table, calls f and closes it.
func With[T any](family nftables.TableFamily, name string, f func(*Table) (T, error)) (result T, err error) {
	t, err := Open(family, name)
	if err != nil {
		return result, err
	}
	defer t.Close()
	return f(t)
}

// Delete removes a table with its counters, if it exists.
func Delete(family nftables.TableFamily, name string) error {
	_, err := With(family, name, func(t *Table) (bool, error) {
		if exists, err := t.conn.exists(t.id); !exists { // unlike a transaction, this fails at once without nf_tables
			return false, err
		}
		return true, t.commit(func() { t.conn.DelTable(t.id) })
	})
	return err
}

// Close leaves the kernel's table as it is.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known = nil
	if t.watcher != nil {
		t.watcher.Close()
	}
	return t.conn.Close()
}

// Reread reports whether the table had to be read since the last call, because it was new or another socket had changed it.
func (t *Table) Reread() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	was := t.reread
	t.reread = false
	return was
}

// Chains returns the names of the chains that exist.
func (t *Table) Chains() ([]string, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.refresh(); err != nil {
		return nil, err
	}
	return slices.Collect(maps.Keys(t.known.chains)), nil
}

// Keys returns the keys that some sets have. A missing set has none.
func (t *Table) Keys(sets ...string) (keys []string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.refresh(); err != nil {
		return nil, err
	}
	for _, name := range sets {
		keys = slices.AppendSeq(keys, maps.Keys(t.known.sets[name]))
	}
	return keys, nil
}

// refresh reads the table unless the cache is still right.
func (t *Table) refresh() (err error) {
	stale, before := t.known == nil, t.generation
	if t.watcher != nil {
		stale = t.watcher.take() || stale
	} else {
		t.generation, err = t.conn.generation(t.id)
		stale = stale || t.generation != before
	}
	if stale && err == nil {
		t.reread = true
		t.known, err = t.conn.read(t.id)
	}
	if err != nil {
		t.known = nil
	}
	return err
}

// Change is what Apply had to do.
type Change int

// The values of Change.
const (
	Unchanged Change = iota
	Pruned           // it only deleted something
	Written
)

// Apply makes the table equal to want, in one transaction that holds only the difference. On an error nothing has changed.
func (t *Table) Apply(want *Ruleset) (Change, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change, err := t.apply(want, want.Replace)
	if err != nil {
		// Either something has vanished since it was read, or a chain or set of another kind has one of the names.
		change, err = t.apply(want, want.Replace || !errors.Is(err, unix.ENOENT))
	}
	return change, err
}

// ApplySets is Apply for some sets of the last Ruleset. It returns false if the caller has to apply the whole Ruleset, because the
// transaction has failed or another program has changed the table.
func (t *Table) ApplySets(sets []Set) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.refresh(); err != nil || t.reread {
		return false
	}
	_, err := t.apply(&Ruleset{Sets: sets, Keep: func(string) bool { return true }}, false)
	return err == nil && !t.reread
}

func (t *Table) apply(want *Ruleset, replace bool) (Change, error) {
	if err := t.refresh(); err != nil {
		return Unchanged, err
	}
	tx := plan(t, want, false)
	if replace && tx.change != Unchanged {
		tx = plan(t, want, true)
	}
	if tx.err == nil && tx.change != Unchanged {
		tx.fail(t.commit(slices.Concat(tx.steps[:]...)...))
		// If another transaction came in between, the next refresh finds a higher generation than this.
		t.generation++
		for _, r := range tx.raw {
			if tx.err == nil {
				tx.fail(t.conn.appendRawRule(r))
				t.generation++
			}
		}
	}
	if tx.err != nil {
		t.known = nil
		return Unchanged, tx.err
	}
	return tx.change, nil
}

// DeleteElements deletes the matching elements of a set that rules fill. A missing set has none. If an element expires meanwhile, it
// fails and deletes nothing.
func (t *Table) DeleteElements(set string, match func(key []byte) bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := map[string]string{}
	err := t.conn.elements(t.id, set, func(key string, _ Attrs) {
		if match([]byte(key)) {
			keys[key] = ""
		}
	})
	if err != nil || len(keys) == 0 {
		return err
	}
	var tx transaction
	tx.elements(deleteReferences, t.conn.SetDeleteElements, Set{Set: nftables.Set{Table: t.id, Name: set}}, keys, nil)
	return errors.Join(t.commit(tx.steps[deleteReferences]...), tx.err)
}

// commit sends the messages that steps queue as one transaction.
func (t *Table) commit(steps ...func()) error {
	if !t.owned { // the library would clear that flag
		t.conn.AddTable(t.id) // which changes nothing if it exists
	}
	for _, step := range steps {
		step()
	}
	err := errors.Join(t.conn.socket.SetDeadline(time.Now().Add(timeout)), t.conn.Flush())
	if err != nil {
		t.conn.discardAnswers() // Flush has read only up to the first error
		return fmt.Errorf("writing the table %s %s to nftables: %w", FamilyName(t.id.Family), t.id.Name, err)
	}
	return nil
}
