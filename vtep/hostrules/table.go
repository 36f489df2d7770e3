package hostrules

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// TableName is the name of the table, of the family inet.
const TableName = "overlayd-host"

// ErrNoNftables means that the kernel has no nftables, or lacks what a rule needs.
var ErrNoNftables = errors.New("the kernel's nftables support is missing or incomplete: load the modules nf_tables and nft_ct")

// Part holds the rules of one owner.
type Part struct {
	Chains []Chain
	// Sets are sets that the rules fill. Their full names begin with the owner and an underscore. Elements have timeouts.
	// The sets are empty whenever the part is written.
	Sets map[string]nftables.SetDatatype
	// Stays means that the rules are still needed when this process has ended, for example by running containers. The
	// next process replaces them.
	Stays bool
	// Shared means that rules of other parts jump to its chains, so a change edits these in place. Its owner's name must sort before
	// theirs: the parts are restored in that order, and removed in the opposite one.
	Shared bool
}

// Chain is a base chain or, without a Hook, a chain that others of the same part jump to.
type Chain struct {
	Name     string // the full name begins with the owner and an underscore
	Type     nftables.ChainType
	Hook     *nftables.ChainHook
	Priority *nftables.ChainPriority
	// Rules adds the rules. It is called whenever the chain is checked or written.
	Rules func(*Writer)
}

// Count is the value of a counter.
type Count struct{ Packets, Bytes uint64 }

// Table is the table of this host. Make one with New.
type Table struct {
	log *slog.Logger

	mu    sync.Mutex
	parts map[string]Part // by owner
}

// New returns a table without parts. Nothing is written yet.
func New(log *slog.Logger) *Table { return &Table{log: log, parts: map[string]Part{}} }

// explained wraps the error of a kernel without nftables in ErrNoNftables.
func explained(err error) error {
	if nft.Unsupported(err) || errors.Is(err, unix.EAFNOSUPPORT) {
		return fmt.Errorf("%w: %w", ErrNoNftables, err)
	}
	return err
}

// write replaces an owner's chains, sets and counters with p, and reports whether they changed.
func write(owner string, p Part) (changed bool, err error) {
	prefix := owner + "_"
	want := &nft.Ruleset{Replace: !p.Shared, Keep: func(name string) bool { return !strings.HasPrefix(name, prefix) }}
	for _, name := range slices.Sorted(maps.Keys(p.Sets)) {
		set := nftables.Set{Name: prefix + name, KeyType: p.Sets[name], Dynamic: true, HasTimeout: true}
		want.Sets = append(want.Sets, nft.Set{Set: set})
	}
	for _, c := range p.Chains {
		w := &Writer{prefix: prefix, counters: &want.Counters}
		c.Rules(w)
		want.Chains = append(want.Chains, nft.Chain{
			Chain:  nftables.Chain{Name: prefix + c.Name, Type: c.Type, Hooknum: c.Hook, Priority: c.Priority},
			Inputs: w.rules, Rules: func(r *nft.Rules) { *r = w.rules },
		})
	}
	change, err := nft.With(nftables.TableFamilyINet, TableName, func(t *nft.Table) (nft.Change, error) { return t.Apply(want) })
	return change != nft.Unchanged, explained(err)
}

// Set replaces the part of an owner, including one from an earlier process, unless the kernel has the same rules. Owners
// have lower-case names. On an error nothing has changed.
func (t *Table) Set(owner string, p Part) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, err := write(owner, p)
	if err == nil {
		t.parts[owner] = p
	}
	return err
}

// Remove removes an owner's part and its counters, if it exists. Removing the last part deletes the table.
func (t *Table) Remove(owner string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.remove(owner)
}

func (t *Table) remove(owner string) error {
	_, err := write(owner, Part{})
	if err == nil {
		delete(t.parts, owner)
	}
	return err
}

// Delete removes the table if it exists, including the parts with Stays set.
func Delete() error { return explained(nft.Delete(nftables.TableFamilyINet, TableName)) }

// Close removes the parts that do not have Stays set.
func (t *Table) Close() (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, owner := range slices.Backward(slices.Sorted(maps.Keys(t.parts))) {
		if !t.parts[owner].Stays {
			err = errors.Join(err, t.remove(owner))
		}
	}
	return err
}

// Counts returns the counters of an owner by the names that Writer.Count was given.
func (t *Table) Counts(owner string) (map[string]Count, error) {
	all, err := nft.With(nftables.TableFamilyINet, TableName, (*nft.Table).Counters)
	out := map[string]Count{}
	for name, c := range all {
		if own, ok := strings.CutPrefix(name, owner+"_"); ok {
			out[own] = Count(c)
		}
	}
	return out, explained(err)
}

var cannotRestore = &health.Check{Level: slog.LevelWarn, Message: "cannot maintain the nftables rules of overlayd"}

// Run pauses after each check, so that it does not fight a program that keeps flushing the rules. It retries a failure after retry.
const pause, retry = time.Second, 30 * time.Second

// Run restores what other programs remove, until ctx ends.
func (t *Table) Run(ctx context.Context) error {
	changed, problems := loop.NewSignal(), health.New(t.log)
	watcher, err := nft.Watch(TableName, changed.Notify)
	if nft.Unsupported(err) { // a kernel without nftables has no rules either
		<-ctx.Done()
		return nil
	} else if err != nil {
		return err
	}
	defer watcher.Close()
	loop.Run(ctx, changed, func() time.Duration {
		err := t.repair()
		problems.Set(cannotRestore, "", err, "table", "inet "+TableName)
		loop.Sleep(ctx, pause)
		if err != nil {
			return retry
		}
		return loop.Idle
	})
	return nil
}

// repair writes the parts that have changed.
func (t *Table) repair() (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, owner := range slices.Sorted(maps.Keys(t.parts)) {
		changed, failed := write(owner, t.parts[owner])
		err = errors.Join(err, failed)
		if changed {
			t.log.Warn("restored nftables rules of overlayd that something else had removed",
				"table", "inet "+TableName, "chains", owner+"_*")
		}
	}
	return err
}
