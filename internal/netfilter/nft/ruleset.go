package nft

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
)

// Ruleset is the desired content of a table. A table that would be empty is deleted.
type Ruleset struct {
	Chains   []Chain
	Sets     []Set
	Counters []string // they keep their values for as long as they are listed
	Timeouts []Timeouts
	// Keep selects chains, sets, counters and timeouts that are not listed and must stay as they are. nil = none.
	Keep func(name string) bool
	// Replace makes any difference recreate all chains and sets. That empties the sets that rules fill.
	Replace bool
	// Supersedes names other tables of the same family, which the transaction deletes.
	Supersedes []string
}

// Chain is a chain and a recipe for its rules.
type Chain struct {
	nftables.Chain     // without Table
	Ifindex        int // of Device. Some kernels do not attach the chain to a new device of the same name, so it is recreated.
	// Inputs holds all that Rules depends on, without maps or functions. Apply skips Rules while they stay the same.
	Inputs any
	Rules  func(*Rules)
}

// BaseChain describes a chain that accepts what its rules do not drop.
func BaseChain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) nftables.Chain {
	return nftables.Chain{Name: name, Type: kind, Hooknum: hook, Priority: priority, Policy: new(nftables.ChainPolicyAccept)}
}

// Set is a named set or map.
type Set struct {
	nftables.Set // without Table and ID
	// Elements maps each key to its value, to the chain that it jumps to, or to "" in a plain set. nil = rules fill the set.
	// A Table keeps the map, so only Edit may modify it after an Apply.
	Elements map[string]string

	edits *edits // since the last Apply, which gets a copy of the Set
}

type edits struct{ added, deleted map[string]string }

func (e *edits) reset() {
	if e != nil {
		e.added, e.deleted = map[string]string{}, map[string]string{}
	}
}

// Edit adds or deletes an element of a plain set. The next Apply sends the edits without comparing all elements. Only one Table may
// apply such a set.
func (s *Set) Edit(key string, present bool) {
	if _, has := s.Elements[key]; has == present {
		return
	}
	if s.edits == nil {
		s.edits = new(edits)
		s.edits.reset()
	}
	same, opposite := s.edits.added, s.edits.deleted
	if present {
		s.Elements[key] = ""
	} else {
		delete(s.Elements, key)
		same, opposite = opposite, same
	}
	if _, undoes := opposite[key]; undoes {
		delete(opposite, key)
	} else {
		same[key] = ""
	}
}

// Rules collects the rules of a chain.
type Rules []rule

type rule struct {
	comment string
	exprs   []expr.Any
}

// Add appends a rule: matches first, then statements. `nft list` shows the comment, of at most 128 bytes.
func (r *Rules) Add(comment string, parts ...[]expr.Any) {
	*r = append(*r, rule{comment, slices.Concat(parts...)})
}

// digestType is the type of the user data that holds a rule's digest. nft ignores types that it does not know.
const digestType userdata.Type = 100

// digester hashes values by their content. It reuses its buffer.
type digester []byte

func (d *digester) sum(values ...any) uint64 {
	*d = (*d)[:0]
	for _, v := range values {
		*d = appendValue(*d, reflect.ValueOf(v))
	}
	sum := sha256.Sum256(*d)
	return binary.BigEndian.Uint64(sum[:])
}

// appendValue encodes a value unambiguously. It is many times faster than fmt or the library's netlink encoding.
func appendValue(b []byte, v reflect.Value) []byte {
	switch kind := v.Kind(); {
	case v.CanUint():
		return binary.AppendUvarint(b, v.Uint())
	case v.CanInt():
		return binary.AppendVarint(b, v.Int())
	case kind == reflect.Invalid, kind != reflect.Struct && v.IsZero():
		return append(b, 0)
	case kind == reflect.Bool:
		return append(b, 1)
	case kind == reflect.String:
		return append(binary.AppendUvarint(b, uint64(v.Len())), v.String()...)
	case kind == reflect.Pointer:
		return appendValue(append(b, 1), v.Elem())
	case kind == reflect.Interface:
		return appendValue(append(b, v.Elem().Type().String()...), v.Elem())
	case kind == reflect.Struct:
		for i := range v.NumField() {
			b = appendValue(b, v.Field(i))
		}
	case kind == reflect.Slice, kind == reflect.Array:
		b = binary.AppendUvarint(b, uint64(v.Len())+1)
		for i := range v.Len() {
			b = appendValue(b, v.Index(i))
		}
	default:
		b = fmt.Append(b, v)
	}
	return b
}
