package nft

import (
	"cmp"
	"encoding/binary"
	"maps"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// The phases of a transaction. An object is deleted after all that refers to it, and added before.
const (
	deleteReferences = iota // rules and elements
	deleteSets
	deleteObjects // chains, counters and timeouts
	addObjects
	addReferences
	phases
)

// elementsPerMessage keeps a list of elements within the 16 bits of an attribute's length.
const elementsPerMessage = 400

// transaction is the difference between the cached state and a Ruleset. Each step queues messages and updates the cache.
type transaction struct {
	conn    *Conn
	table   *nftables.Table
	have    *state
	replace bool
	// noTimeouts removes the statement "ct timeout set" from rules.
	noTimeouts bool

	steps  [phases][]func()
	raw    []*nftables.Rule // see rawStatement
	change Change
	err    error
	digester
	setID uint32 // the library's own counter is not safe for concurrent use
}

func (tx *transaction) fail(err error) { tx.err = cmp.Or(tx.err, err) }

func (tx *transaction) at(phase int, step func()) {
	tx.steps[phase] = append(tx.steps[phase], step)
	tx.change = max(tx.change, Pruned)
	if phase >= addObjects {
		tx.change = Written
	}
}

// plan returns the transaction that turns t.known into want. It deletes each object that want neither lists nor keeps, and the whole
// table if nothing remains. With replace, it recreates all chains and sets.
func plan(t *Table, want *Ruleset, replace bool) *transaction {
	policies, err := t.policies(want.Timeouts)
	tx := &transaction{conn: t.conn, table: t.id, have: t.known, replace: replace, noTimeouts: t.noTimeouts, err: err}
	tx.timeouts(want.Timeouts, policies, want.Keep)
	chains := make(map[string]bool, len(want.Chains))
	sets := map[string]bool{}
	counters := make(map[string]bool, len(want.Counters))
	for _, name := range want.Counters {
		tx.addCounter(name)
		counters[name] = true
	}
	for i := range want.Chains {
		tx.chain(&want.Chains[i])
		chains[want.Chains[i].Name] = true
	}
	for _, s := range want.Sets {
		tx.set(s)
		sets[s.Name] = true
	}
	empty := len(chains)+len(sets)+len(counters)+len(policies) == 0
	prune := func(name string, wanted map[string]bool, remove func(string)) {
		if wanted[name] || want.Keep != nil && want.Keep(name) {
			empty = false
		} else {
			remove(name)
		}
	}
	for name := range tx.have.chains {
		prune(name, chains, tx.deleteChain)
	}
	for name := range tx.have.sets {
		prune(name, sets, tx.deleteSet)
	}
	for name := range tx.have.counters {
		prune(name, counters, tx.deleteCounter)
	}
	if empty && (tx.have.exists || len(want.Supersedes) > 0) { // every transaction begins by adding the table
		tx.steps = [phases][]func(){}
		tx.at(deleteObjects, func() {
			tx.conn.DelTable(tx.table)
			t.known = nil
		})
	} else if tx.change == Written {
		tx.have.exists = true
	}
	for _, name := range want.Supersedes { // each is added first, because it may be gone
		tx.at(deleteObjects, func() { tx.conn.DelTable(tx.conn.AddTable(&nftables.Table{Family: tx.table.Family, Name: name})) })
	}
	return tx
}

// addCounter creates a counter, unless it exists.
func (tx *transaction) addCounter(name string) {
	if _, exists := tx.have.counters[name]; exists {
		return
	}
	tx.at(addObjects, func() {
		tx.conn.AddObj(&nftables.CounterObj{Table: tx.table, Name: name})
		tx.have.counters[name] = Count{}
	})
}

func (tx *transaction) deleteCounter(name string) {
	tx.at(deleteObjects, func() {
		tx.conn.DeleteObject(&nftables.NamedObj{Table: tx.table, Name: name, Type: nftables.ObjTypeCounter})
		delete(tx.have.counters, name)
	})
}

func (tx *transaction) deleteChain(name string) {
	c := &nftables.Chain{Table: tx.table, Name: name}
	// The chain is added first, because some kernels silently delete a chain with its device.
	tx.at(deleteReferences, func() { tx.conn.FlushChain(tx.conn.AddChain(c)) })
	tx.at(deleteObjects, func() {
		tx.conn.DelChain(c)
		delete(tx.have.chains, name)
	})
}

func (tx *transaction) deleteSet(name string) {
	s := &nftables.Set{Table: tx.table, Name: name}
	tx.at(deleteSets, func() {
		tx.conn.DelSet(s)
		delete(tx.have.sets, name)
	})
}

func sameRule(a, b ruleState) bool { return a.digest == b.digest }

// chain adds and deletes single rules, and leaves those that are right.
func (tx *transaction) chain(c *Chain) {
	old, exists := tx.have.chains[c.Name]
	now := chainState{inputs: tx.sum(&c.Chain, c.Ifindex, c.Inputs)}
	if old.inputs == now.inputs && !tx.replace {
		return
	}
	var rules Rules
	c.Rules(&rules)
	head := tx.sum(&c.Chain, c.Ifindex)
	for i := range rules {
		now.rules = append(now.rules, ruleState{digest: tx.sum(head, &rules[i])})
	}
	if exists && !tx.replace && slices.EqualFunc(old.rules, now.rules, sameRule) {
		tx.have.chains[c.Name] = chainState{old.rules, now.inputs}
		return
	}
	chain := c.Chain
	chain.Table = tx.table
	if exists && (tx.replace || c.Device != "") {
		tx.deleteChain(c.Name)
		old.rules = nil
	}
	stays := tx.editRules(&chain, old.rules, now.rules)
	tx.at(addObjects, func() {
		if !slices.Contains(stays, true) {
			tx.conn.AddChain(&chain) // which fails if a chain of another kind has the name
		}
		tx.have.chains[c.Name] = now
	})
	for i := range rules {
		if !stays[i] {
			before := uint64(0)
			if next := slices.Index(stays[i:], true); next >= 0 {
				before = now.rules[i+next].handle
			}
			tx.at(addReferences, func() { tx.addRule(&chain, rules[i], now.rules[i].digest, before) })
		}
	}
}

// editRules deletes the old rules that cannot stay. It reports which of the wanted rules exist, and sets their handles.
func (tx *transaction) editRules(c *nftables.Chain, old, want []ruleState) (stays []bool) {
	grows := len(old) <= len(want) && slices.EqualFunc(old, want[:len(old)], sameRule)
	if !grows && slices.ContainsFunc(old, func(r ruleState) bool { return r.handle == 0 }) {
		read, err := tx.conn.rules(tx.table, stringAttribute(unix.NFTA_RULE_CHAIN, c.Name))
		old = read[c.Name].rules
		tx.fail(err)
	}
	stays = make([]bool, len(want))
	wanted := make(map[uint64][]int, len(want)) // positions by digest
	for i, r := range want {
		wanted[r.digest] = append(wanted[r.digest], i)
	}
	next := 0
	for _, r := range old {
		if j := slices.IndexFunc(wanted[r.digest], func(i int) bool { return i >= next }); j >= 0 {
			i := wanted[r.digest][j]
			stays[i], want[i].handle, next = true, r.handle, i+1
		} else {
			tx.at(deleteReferences, func() { tx.fail(tx.conn.DelRule(&nftables.Rule{Table: tx.table, Chain: c, Handle: r.handle})) })
		}
	}
	return stays
}

// addRule inserts a rule before the one with a handle, or appends it if that is 0.
func (tx *transaction) addRule(c *nftables.Chain, r rule, digest, before uint64) {
	out := &nftables.Rule{Table: tx.table, Chain: c, Exprs: slices.Clone(r.exprs), Position: before}
	if r.comment != "" {
		out.UserData = userdata.AppendString(nil, userdata.TypeComment, r.comment)
	}
	out.UserData = userdata.Append(out.UserData, digestType, binary.BigEndian.AppendUint64(nil, digest))
	for i, e := range r.exprs {
		if l, ok := e.(*anonymousLookup); ok {
			set, lookup := l.set, l.Lookup
			tx.addSet(&set, l.elements)
			lookup.SetName, lookup.SetID = set.Name, set.ID
			out.Exprs[i] = &lookup
		}
	}
	if tx.noTimeouts {
		out.Exprs = slices.DeleteFunc(out.Exprs, setsTimeouts)
	}
	if slices.ContainsFunc(out.Exprs, isRaw) {
		tx.raw = append(tx.raw, out)
	} else if before == 0 {
		tx.conn.AddRule(out)
	} else {
		tx.conn.InsertRule(out)
	}
}

func (tx *transaction) addSet(s *nftables.Set, elements []nftables.SetElement) {
	tx.setID++
	s.Table, s.ID = tx.table, tx.setID
	tx.fail(tx.conn.AddSet(s, elements))
}

// set adds and deletes single elements.
func (tx *transaction) set(s Set) {
	s.Table = tx.table
	old, exists := tx.have.sets[s.Name]
	if exists && tx.replace {
		// Older kernels release a map's chains only when its elements are deleted.
		tx.elements(deleteReferences, tx.conn.SetDeleteElements, s, old, nil)
		tx.deleteSet(s.Name)
		old, exists = nil, false
	}
	if exists && s.Elements == nil {
		return
	}
	if exists && sameMap(old, s.Elements) {
		tx.editSet(s)
		return
	}
	s.edits.reset() // the comparison finds them
	if exists && maps.Equal(old, s.Elements) {
		tx.have.sets[s.Name] = s.Elements // which spares the next comparison
		return
	}
	tx.elements(deleteReferences, tx.conn.SetDeleteElements, s, old, s.Elements)
	tx.elements(addReferences, tx.conn.SetAddElements, s, s.Elements, old)
	tx.at(addObjects, func() {
		tx.have.sets[s.Name] = s.Elements
		if !exists {
			tx.addSet(&s.Set, nil)
		}
	})
}

func sameMap(a, b map[string]string) bool {
	return reflect.ValueOf(a).UnsafePointer() == reflect.ValueOf(b).UnsafePointer()
}

// editSet sends the edits of a set. If the transaction fails, the next one reads the set and compares it.
func (tx *transaction) editSet(s Set) {
	if s.edits != nil {
		tx.elements(deleteReferences, tx.conn.SetDeleteElements, s, s.edits.deleted, nil)
		tx.elements(addReferences, tx.conn.SetAddElements, s, s.edits.added, nil)
		s.edits.reset()
	}
}

// elements sends the elements of one version of a set that the other lacks.
func (tx *transaction) elements(phase int, send func(*nftables.Set, []nftables.SetElement) error, s Set, of, other map[string]string) {
	var all []nftables.SetElement
	for key, chain := range of {
		if theirs, ok := other[key]; !ok || theirs != chain {
			e := nftables.SetElement{Key: []byte(key)}
			if s.IsMap && phase == addReferences && s.DataType != nftables.TypeVerdict {
				e.Val = []byte(chain)
			} else if s.IsMap && phase == addReferences {
				e.VerdictData = &expr.Verdict{Kind: expr.VerdictJump, Chain: chain}
			}
			all = append(all, e)
		}
	}
	for some := range slices.Chunk(all, elementsPerMessage) {
		tx.at(phase, func() { tx.fail(send(&s.Set, some)) })
	}
}
