package hostrules

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/nft"
)

// TableName is the name of the table, of the family inet.
const TableName = "overlayd-host"

// ErrNoNftables means that the kernel has no nftables, or lacks what a rule needs.
var ErrNoNftables = errors.New("the kernel has no nftables, or not all of it: load the modules nf_tables and nft_ct")

// Part holds the rules for one subject, its owner.
type Part struct {
	Chains []Chain
	// Sets are sets that the rules fill, by their names behind the owner's and an underscore. Elements have timeouts.
	// The sets are empty whenever the part is written.
	Sets map[string]nftables.SetDatatype
	// Stays means that the rules are still needed when this process has ended, for example by running containers. The
	// next process replaces them.
	Stays bool
}

// Chain is a chain of rules. Without a Hook it is one that others of the same part jump to.
type Chain struct {
	Name     string // behind the owner's and an underscore
	Type     nftables.ChainType
	Hook     *nftables.ChainHook
	Priority *nftables.ChainPriority
	// Rules adds the rules. It is called whenever the chain is written.
	Rules func(*Writer)
}

// Count is what a counter has counted.
type Count struct{ Packets, Bytes uint64 }

// Table is the table of this host. Make one with New.
type Table struct {
	log *slog.Logger

	mu    sync.Mutex
	parts map[string]*written
}

// written is a part as it is in the kernel.
type written struct {
	Part
	rules map[string][][]byte // comments of the rules, in order, by the full name of the chain
}

// New returns a table without parts. Nothing is written yet.
func New(log *slog.Logger) *Table { return &Table{log: log, parts: map[string]*written{}} }

func open() (*nftables.Conn, *nftables.Table, error) {
	conn, err := nft.Open()
	if err != nil {
		return nil, nil, fmt.Errorf("open nftables: %w", known(err))
	}
	return conn, &nftables.Table{Family: nftables.TableFamilyINet, Name: TableName}, nil
}

// known wraps an error of a kernel without nftables in ErrNoNftables.
func known(err error) error {
	for _, e := range []error{unix.EOPNOTSUPP, unix.EPROTONOSUPPORT, unix.EAFNOSUPPORT} {
		if errors.Is(err, e) {
			return fmt.Errorf("%w: %w", ErrNoNftables, err)
		}
	}
	return err
}

// Set replaces the part of an owner, including one from an earlier process. Owners have lower-case names. On an error
// nothing has changed.
func (t *Table) Set(owner string, p Part) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.set(owner, p)
}

func (t *Table) set(owner string, p Part) error {
	conn, table, err := open()
	if err != nil {
		return err
	}
	old, err := chainsOf(conn, owner)
	if err != nil {
		return err
	}
	oldSets, err := setsOf(conn, table, owner)
	if err != nil {
		return err
	}
	conn.AddTable(table) // which is no error if it is there
	remove(conn, old, oldSets)
	for _, name := range slices.Sorted(maps.Keys(p.Sets)) {
		set := &nftables.Set{Table: table, Name: owner + "_" + name, KeyType: p.Sets[name], Dynamic: true, HasTimeout: true}
		if err := conn.AddSet(set, nil); err != nil {
			return fmt.Errorf("make the set %s: %w", set.Name, err)
		}
	}
	now := &written{Part: p, rules: map[string][][]byte{}}
	chains := make([]*nftables.Chain, len(p.Chains))
	for i, c := range p.Chains { // all of them before any rule, which may jump to another
		chains[i] = conn.AddChain(&nftables.Chain{
			Table: table, Name: owner + "_" + c.Name, Type: c.Type, Hooknum: c.Hook, Priority: c.Priority,
		})
	}
	for i, c := range p.Chains {
		w := &Writer{conn: conn, table: table, chain: chains[i], owner: owner}
		c.Rules(w)
		if w.err != nil {
			return fmt.Errorf("make the rules of %s: %w", chains[i].Name, w.err)
		}
		now.rules[chains[i].Name] = w.comments
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("write the rules of %s to nftables: %w", owner, known(err))
	}
	t.parts[owner] = now
	return nil
}

// Remove removes the part of an owner, with its counters, and the table with the last part. It is no error if there
// is none.
func (t *Table) Remove(owner string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.remove(owner)
}

func (t *Table) remove(owner string) error {
	conn, table, err := open()
	if err != nil {
		return err
	}
	old, err := chainsOf(conn, owner)
	if err != nil {
		return err
	}
	if len(old) > 0 {
		counters, err := countersOf(conn, table)
		if err != nil {
			return err
		}
		sets, err := setsOf(conn, table, owner)
		if err != nil {
			return err
		}
		remove(conn, old, sets)
		for name := range counters {
			if strings.HasPrefix(name, owner+"_") {
				conn.DeleteObject(&nftables.NamedObj{Table: table, Name: name, Type: nftables.ObjTypeCounter})
			}
		}
		if err := conn.Flush(); err != nil {
			return fmt.Errorf("remove the rules of %s from nftables: %w", owner, err)
		}
		if err := dropEmpty(conn, table); err != nil {
			return err
		}
	}
	delete(t.parts, owner)
	return nil
}

// dropEmpty removes the table if nothing is in it.
func dropEmpty(conn *nftables.Conn, table *nftables.Table) error {
	chains, err := chainsOf(conn, "")
	if err != nil || len(chains) > 0 {
		return err
	}
	sets, err := conn.GetSets(table)
	if err != nil || len(sets) > 0 {
		return err
	}
	objects, err := conn.GetNamedObjects(table)
	if err != nil || len(objects) > 0 {
		return err
	}
	conn.DelTable(table)
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove the table inet %s from nftables: %w", TableName, err)
	}
	return nil
}

// Delete removes the table with all its parts, also those that stay. There need not be one.
func Delete() error {
	if err := nft.DeleteTable(TableName); err != nil {
		return fmt.Errorf("remove the table inet %s from nftables: %w", TableName, known(err))
	}
	return nil
}

// Close removes the parts that do not stay.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	var errs []error
	for _, owner := range slices.Sorted(maps.Keys(t.parts)) {
		if !t.parts[owner].Stays {
			errs = append(errs, t.remove(owner))
		}
	}
	return errors.Join(errs...)
}

// Counts returns the counters of an owner by the names that Writer.Count was given.
func (t *Table) Counts(owner string) (map[string]Count, error) {
	conn, table, err := open()
	if err != nil {
		return nil, err
	}
	all, err := countersOf(conn, table)
	out := map[string]Count{}
	for name, c := range all {
		if own, ok := strings.CutPrefix(name, owner+"_"); ok {
			out[own] = c
		}
	}
	return out, err
}

// countersOf returns the named counters of the table; none if there is no table.
func countersOf(conn *nftables.Conn, table *nftables.Table) (map[string]Count, error) {
	objects, err := conn.GetNamedObjects(table)
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return nil, fmt.Errorf("read the counters of nftables: %w", known(err))
	}
	out := map[string]Count{}
	for _, o := range objects {
		if n, ok := o.(*nftables.NamedObj); ok {
			if c, ok := n.Obj.(*expr.Counter); ok && n.Table.Name == TableName {
				out[n.Name] = Count{c.Packets, c.Bytes}
			}
		}
	}
	return out, nil
}

// chainsOf lists the chains of an owner, or of all with "".
func chainsOf(conn *nftables.Conn, owner string) ([]*nftables.Chain, error) {
	all, err := conn.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil, fmt.Errorf("list the chains of nftables: %w", known(err))
	}
	return slices.DeleteFunc(all, func(c *nftables.Chain) bool {
		return c.Table.Name != TableName || owner != "" && !strings.HasPrefix(c.Name, owner+"_")
	}), nil
}

// setsOf lists the named sets of an owner; none if there is no table.
func setsOf(conn *nftables.Conn, table *nftables.Table, owner string) ([]*nftables.Set, error) {
	tables, err := conn.ListTablesOfFamily(table.Family)
	if err != nil {
		return nil, fmt.Errorf("list the tables of nftables: %w", known(err))
	}
	if !slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == table.Name }) {
		return nil, nil // GetSets would fail with an error that does not wrap ENOENT
	}
	all, err := conn.GetSets(table)
	if err != nil {
		return nil, fmt.Errorf("list the sets of nftables: %w", err)
	}
	return slices.DeleteFunc(all, func(s *nftables.Set) bool { return !strings.HasPrefix(s.Name, owner+"_") }), nil
}

// remove takes chains away that may jump to each other, and the sets that they use.
func remove(conn *nftables.Conn, chains []*nftables.Chain, sets []*nftables.Set) {
	for _, c := range chains {
		conn.FlushChain(c)
	}
	for _, c := range chains {
		conn.DelChain(c)
	}
	for _, s := range sets {
		conn.DelSet(s)
	}
}

// is reports whether the kernel still has a part as it was written, judging by the number and the comments of its
// rules. It asks for each chain by its name: a list of all has gaps and repeats while other tables change.
func (p *written) is(conn *nftables.Conn, table *nftables.Table) (bool, error) {
	for name, comments := range p.rules {
		rules, err := conn.GetRules(table, &nftables.Chain{Name: name})
		if errors.Is(err, unix.ENOENT) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("list the rules of %s: %w", name, known(err))
		}
		same := slices.EqualFunc(rules, comments, func(r *nftables.Rule, comment []byte) bool { return bytes.Equal(r.UserData, comment) })
		if !same {
			return false, nil
		}
	}
	return true, nil
}

// repair writes changed parts again.
func (t *Table) repair() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	conn, table, err := open()
	if err != nil {
		return err
	}
	var errs []error
	for _, owner := range slices.Sorted(maps.Keys(t.parts)) {
		p := t.parts[owner]
		is, err := p.is(conn, table)
		if err == nil && !is {
			if err = t.set(owner, p.Part); err == nil {
				t.log.Warn("restored nftables rules of overlayd that something else had removed", "table", "inet "+TableName, "chains", owner+"_*")
			}
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
