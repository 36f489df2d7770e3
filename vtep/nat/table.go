package nat

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ruleset is the wanted table. Most chains belong to one network, and the device of a packet leads to them, so its
// way is as short with a thousand networks as with one.
type ruleset struct {
	chains    []*chain
	ways      []*way
	counters  map[string]bool
	byNetwork map[string]*networkRules // by device
}

// way is a map of nftables from devices to the chains for them.
type way struct {
	name string
	to   map[string]string // chain by device
}

type chain struct {
	nftables.Chain
	rules []rule
	notes []string // user data of each rule: its comment, made and its position
	made  string   // digest of what the next rules are made for
}

// rule is a list of conditions and, last, what is done where all of them hold.
type rule struct {
	parts []part
}

// part is a piece of a rule. Some need a set, which is made when the rule is written.
type part func(conn *nftables.Conn, t *nftables.Table) ([]expr.Any, error)

func (r rule) exprs(conn *nftables.Conn, t *nftables.Table) (all []expr.Any, err error) {
	for _, p := range r.parts {
		e, err := p(conn, t)
		if err != nil {
			return nil, err
		}
		all = append(all, e...)
	}
	return all, nil
}

func (c *chain) add(comment string, parts ...part) {
	notes := userdata.Append(userdata.AppendString(nil, userdata.TypeComment, comment), madeFor, binary.AppendUvarint([]byte(c.made), uint64(len(c.rules))))
	c.rules, c.notes = append(c.rules, rule{parts}), append(c.notes, string(notes))
}

const (
	// version changes with the rules, so that those of another version of this program are replaced.
	version = 7
	// madeFor is the type of the attribute of a rule that holds its digest. nft ignores those that it does not know.
	madeFor userdata.Type = 100
)

func digest(of ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, append([]any{version}, of...)...))
	return string(sum[:8])
}

// found is what there is of the table.
type found struct {
	rules    map[string][]string // user data by chain
	ways     map[string]map[string]string
	counters map[string]bool
}

// read returns what there is of the table, or nil if there is none.
func read(conn *nftables.Conn) (*found, error) {
	t, err := tableOf(conn)
	if t == nil || err != nil {
		return nil, err
	}
	f := &found{ways: map[string]map[string]string{}, counters: map[string]bool{}}
	if f.rules, err = ruleNotes(); err != nil {
		return nil, fmt.Errorf("listing the chains and rules of nftables: %w", err)
	}
	sets, err := conn.GetSets(t)
	if err != nil {
		return nil, fmt.Errorf("listing the sets of nftables: %w", err)
	}
	for _, s := range sets {
		if s.Anonymous {
			continue
		}
		elements, err := conn.GetSetElements(s)
		if err != nil {
			return nil, fmt.Errorf("listing the elements of a set of nftables: %w", err)
		}
		to := map[string]string{}
		for _, e := range elements {
			to[text(e.Key)] = chainOf(e.Val)
		}
		f.ways[s.Name] = to
	}
	objects, err := conn.GetNamedObjects(t)
	if err != nil {
		return nil, fmt.Errorf("listing the counters of nftables: %w", err)
	}
	for _, o := range objects {
		if o, ok := o.(*nftables.NamedObj); ok {
			f.counters[o.Name] = true
		}
	}
	return f, nil
}

// chainOf returns the chain that a verdict names, which comes as attributes of netlink; "" for one that names none.
func chainOf(verdict []byte) string {
	all, err := netlink.UnmarshalAttributes(verdict)
	if err != nil {
		return ""
	}
	for _, a := range all {
		if a.Type == unix.NFTA_VERDICT_CHAIN {
			return text(a.Data)
		}
	}
	return ""
}

// tableOf returns the table, or nil if there is none.
func tableOf(conn *nftables.Conn) (*nftables.Table, error) {
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil, fmt.Errorf("listing the tables of nftables: %w", err)
	}
	if i := slices.IndexFunc(tables, func(t *nftables.Table) bool { return t.Name == tableName }); i >= 0 {
		return tables[i], nil
	}
	return nil, nil
}

// found is what is there once w has been written.
func (w *ruleset) found() *found {
	f := &found{rules: make(map[string][]string, len(w.chains)), ways: map[string]map[string]string{}, counters: w.counters}
	for _, c := range w.chains {
		f.rules[c.Name] = c.notes
	}
	for _, way := range w.ways {
		f.ways[way.name] = way.to
	}
	return f
}

// has reports whether the rules of a chain were written for the same, and all of them are still there.
func (f *found) has(c *chain) bool {
	have, ok := f.rules[c.Name]
	return ok && slices.Equal(have, c.notes)
}

// kept returns how many rules of a chain can stay: all that are there if the chain only grows at its end, otherwise none.
func (f *found) kept(c *chain) int {
	if have := f.rules[c.Name]; len(have) <= len(c.notes) && slices.Equal(have, c.notes[:len(have)]) {
		return len(have)
	}
	return 0
}

// is reports whether what was found is what is wanted.
func (f *found) is(want *ruleset) bool {
	if f == nil || len(f.rules) != len(want.chains) || len(f.ways) != len(want.ways) {
		return false
	}
	return !slices.ContainsFunc(want.chains, func(c *chain) bool { return !f.has(c) }) &&
		!slices.ContainsFunc(want.ways, func(w *way) bool { return !maps.Equal(f.ways[w.name], w.to) }) &&
		maps.Equal(f.counters, want.counters)
}

// write makes what there is, nil for nothing, what is wanted, in one transaction.
func write(have *found, want *ruleset) error {
	conn, err := open()
	if err != nil {
		return err
	}
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	conn.AddTable(t)
	if have == nil { // or something that is to go
		conn.DelTable(t)
		conn.AddTable(t)
		have = new(found)
	}
	var changed []*chain
	wanted := map[string]bool{}
	for _, c := range want.chains {
		c.Table = t
		wanted[c.Name] = true
		if !have.has(c) {
			changed = append(changed, c)
			if have.kept(c) < len(have.rules[c.Name]) {
				conn.FlushChain(&c.Chain)
			}
		}
	}
	var gone []*nftables.Chain
	for name := range have.rules {
		if !wanted[name] {
			c := &nftables.Chain{Table: t, Name: name}
			conn.FlushChain(c)
			gone = append(gone, c)
		}
	}
	// What refers to a chain goes before it, and comes after it.
	for _, w := range want.ways {
		if err := w.change(conn.SetDeleteElements, t, have.ways[w.name], w.to); err != nil {
			return err
		}
	}
	for _, c := range gone {
		conn.DelChain(c)
	}
	for name := range have.counters {
		if !want.counters[name] {
			conn.DeleteObject(&nftables.NamedObj{Table: t, Name: name, Type: nftables.ObjTypeCounter})
		}
	}
	for name := range want.counters {
		if !have.counters[name] {
			conn.AddObj(&nftables.CounterObj{Table: t, Name: name})
		}
	}
	for _, c := range changed {
		conn.AddChain(&c.Chain)
	}
	for _, w := range want.ways {
		if have.ways[w.name] == nil {
			if err := conn.AddSet(w.set(t), nil); err != nil {
				return err
			}
		}
	}
	for _, c := range changed {
		for i := have.kept(c); i < len(c.rules); i++ {
			exprs, err := c.rules[i].exprs(conn, t)
			if err != nil {
				return err
			}
			conn.AddRule(&nftables.Rule{Table: t, Chain: &c.Chain, Exprs: exprs, UserData: []byte(c.notes[i])})
		}
	}
	for _, w := range want.ways {
		if err := w.change(conn.SetAddElements, t, w.to, have.ways[w.name]); err != nil {
			return err
		}
	}
	return conn.Flush()
}

func (w *way) set(t *nftables.Table) *nftables.Set {
	return &nftables.Set{Table: t, Name: w.name, IsMap: true, KeyType: nftables.TypeIFName, DataType: nftables.TypeVerdict, KeyByteOrder: binaryutil.NativeEndian}
}

// perMessage is how many elements of a set one message has: their length is stated in 16 bits.
const perMessage = 400

// change hands over the elements of one version of the map that the other has not.
func (w *way) change(hand func(*nftables.Set, []nftables.SetElement) error, t *nftables.Table, of, other map[string]string) error {
	var all []nftables.SetElement
	for device, chain := range of {
		if other[device] != chain {
			key := make([]byte, unix.IFNAMSIZ)
			copy(key, device)
			all = append(all, nftables.SetElement{Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: chain}})
		}
	}
	for some := range slices.Chunk(all, perMessage) {
		if err := hand(w.set(t), some); err != nil {
			return err
		}
	}
	return nil
}
