package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Count is the value of a counter.
type Count struct{ Packets, Bytes uint64 }

func countOf(a Attrs) Count {
	return Count{a.Get(unix.NFTA_COUNTER_PACKETS).Number(), a.Get(unix.NFTA_COUNTER_BYTES).Number()}
}

// state is a table's content in the kernel.
type state struct {
	exists   bool
	chains   map[string]chainState
	sets     map[string]map[string]string // as Set.Elements
	counters map[string]Count
	timeouts map[string]policy
}

type chainState struct {
	rules  []ruleState
	inputs uint64 // digest of the Chain that yields these rules; 0 = not known
}

type ruleState struct {
	digest uint64 // the last 8 bytes of its user data
	handle uint64 // 0 until the rule has been read back
}

func (c *Conn) exists(t *nftables.Table) (found bool, err error) {
	_, err = c.request(t, unix.NFT_MSG_GETTABLE, 0, func(Attrs) { found = true })
	return found, err
}

// generation returns the number that each transaction in the network namespace increments.
func (c *Conn) generation(t *nftables.Table) (n uint64, err error) {
	_, err = c.request(t, unix.NFT_MSG_GETGEN, 0, func(a Attrs) { n = a.Get(unix.NFTA_GEN_ID).Number() })
	return n, err
}

func (c *Conn) read(t *nftables.Table) (s *state, err error) {
	s = &state{
		chains:   map[string]chainState{},
		sets:     map[string]map[string]string{},
		counters: map[string]Count{},
		timeouts: map[string]policy{},
	}
	s.exists, err = c.exists(t)
	if !s.exists {
		return s, err
	}
	s.chains, err = c.rules(t)
	if err != nil {
		return nil, err
	}
	s.sets, err = c.sets(t)
	if err != nil {
		return nil, err
	}
	s.counters, s.timeouts, err = c.objects(t)
	if err != nil {
		return nil, err
	}
	return s, c.dump(t, unix.NFT_MSG_GETCHAIN, func(a Attrs) { // which adds the empty chains
		if a.Get(tableAttribute).Text() == t.Name {
			name := a.Get(unix.NFTA_CHAIN_NAME).Text()
			s.chains[name] = chainState{rules: s.chains[name].rules}
		}
	})
}

// rules lists the rules by chain. Changes of other tables do not disturb this list.
func (c *Conn) rules(t *nftables.Table, filter ...netlink.Attribute) (map[string]chainState, error) {
	out := map[string]chainState{}
	_, err := c.request(t, unix.NFT_MSG_GETRULE, unix.NLM_F_DUMP, func(a Attrs) {
		chain := a.Get(unix.NFTA_RULE_CHAIN).Text()
		r := ruleState{a.Get(unix.NFTA_RULE_USERDATA).Number(), a.Get(unix.NFTA_RULE_HANDLE).Number()}
		out[chain] = chainState{rules: append(out[chain].rules, r)}
	}, filter...)
	return out, err
}

// sets returns the named sets of a table. Each maps a key to its value, to the chain that
// it jumps to, or to "". Sets that rules fill are returned empty.
func (c *Conn) sets(t *nftables.Table) (map[string]map[string]string, error) {
	flags, out := map[string]uint64{}, map[string]map[string]string{}
	err := c.dump(t, unix.NFT_MSG_GETSET, func(a Attrs) { flags[a.Get(unix.NFTA_SET_NAME).Text()] = a.Get(unix.NFTA_SET_FLAGS).Number() })
	for name, f := range flags {
		if err != nil || f&unix.NFT_SET_ANONYMOUS != 0 {
			continue
		}
		out[name] = map[string]string{}
		if f&unix.NFT_SET_EVAL == 0 {
			err = c.elements(t, name, func(key string, e Attrs) {
				data := e.Get(unix.NFTA_SET_ELEM_DATA)
				chain := data.Get(unix.NFTA_DATA_VERDICT).Get(unix.NFTA_VERDICT_CHAIN).Text()
				out[name][key] = string(data.Get(unix.NFTA_DATA_VALUE)) + chain
			})
		}
	}
	return out, err
}

func (c *Conn) elements(t *nftables.Table, set string, each func(key string, element Attrs)) error {
	return c.dump(t, unix.NFT_MSG_GETSETELEM, func(a Attrs) {
		for _, e := range a.Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
			each(string(e.Get(unix.NFTA_SET_ELEM_KEY).Get(unix.NFTA_DATA_VALUE)), e)
		}
	}, stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set))
}

// objects returns the counters and the timeout policies by name.
func (c *Conn) objects(t *nftables.Table) (map[string]Count, map[string]policy, error) {
	counters, timeouts := map[string]Count{}, map[string]policy{}
	return counters, timeouts, c.dump(t, unix.NFT_MSG_GETOBJ, func(a Attrs) {
		switch name, data := a.Get(unix.NFTA_OBJ_NAME).Text(), a.Get(unix.NFTA_OBJ_DATA); a.Get(unix.NFTA_OBJ_TYPE).Number() {
		case unix.NFT_OBJECT_COUNTER:
			counters[name] = countOf(data)
		case unix.NFT_OBJECT_CT_TIMEOUT:
			timeouts[name] = policyOf(data.Get(expr.NFTA_CT_TIMEOUT_DATA))
		}
	})
}

// Counters returns the named counters of the table, with one request. A missing table has none.
func (t *Table) Counters() (map[string]Count, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	counters, _, err := t.conn.objects(t.id)
	return counters, err
}

// ElementCounters returns the counters of a set's elements by key. A missing set has none.
func (t *Table) ElementCounters(set string) (map[string]Count, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]Count{}
	return out, t.conn.elements(t.id, set, func(key string, e Attrs) {
		out[key] = countOf(e.Get(unix.NFTA_SET_ELEM_EXPR).Get(unix.NFTA_EXPR_DATA))
	})
}
