package firewall

import (
	"bytes"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// set is a set or a map of nftables.
type set struct {
	keyLen   int  // 0 = the content is unknown
	volatile bool // elements come or go without a transaction
	elements []element
	large    *largeSet // replaces elements; nil = they were read
}

type element struct {
	first, last []byte // last is nil for a single key
	data        nft.Attrs
}

func newSet(a nft.Attrs, messages []nft.Attrs) *set {
	s := &set{keyLen: int(a.Get(unix.NFTA_SET_KEY_LEN).Number())}
	s.volatile = a.Get(unix.NFTA_SET_FLAGS).Number()&(unix.NFT_SET_TIMEOUT|unix.NFT_SET_EVAL) != 0
	var ends [][]byte
	for _, m := range messages {
		for _, e := range m.Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
			switch key := e.Get(unix.NFTA_SET_ELEM_KEY).Get(unix.NFTA_DATA_VALUE); {
			case key == nil, e.Get(attrKeyEnd) != nil: // a catch-all, or concatenated ranges
				return &set{volatile: s.volatile}
			case e.Get(unix.NFTA_SET_ELEM_FLAGS).Number()&unix.NFT_SET_ELEM_INTERVAL_END != 0:
				ends = append(ends, key)
			default:
				s.elements = append(s.elements, element{first: key, data: e.Get(unix.NFTA_SET_ELEM_DATA)})
			}
		}
	}
	if a.Get(unix.NFTA_SET_FLAGS).Number()&unix.NFT_SET_INTERVAL == 0 {
		return s
	}
	slices.SortFunc(ends, bytes.Compare)
	for i, e := range s.elements {
		last := make([]byte, s.keyLen) // an open interval ends before zero
		if at := sort.Search(len(ends), func(i int) bool { return bytes.Compare(ends[i], e.first) > 0 }); at < len(ends) {
			copy(last, ends[at])
		}
		for k := range slices.Backward(last) {
			last[k]--
			if last[k] != 0xff {
				break
			}
		}
		s.elements[i].last = last
	}
	return s
}

// find returns whether the set contains a key, and the data of all elements that might match.
func (s *set) find(key value) (is truth, data []nft.Attrs) {
	if s.keyLen == 0 {
		return unknown, nil
	}
	if s.large != nil {
		return s.large.find(key.slice(0, s.keyLen))
	}
	is = no
	for _, e := range s.elements {
		match := key.equals(e.first)
		if e.last != nil {
			match = key.within(e.first, e.last)
		}
		if match != no {
			is, data = max(is, match), append(data, e.data)
		}
	}
	return is, data
}

func lookup(t *Table, a nft.Attrs) step {
	name, to := a.Get(unix.NFTA_LOOKUP_SET).Text(), a.Get(unix.NFTA_LOOKUP_DREG)
	t.sets[name] = new(set)
	return func(e *evaluation) truth {
		key := e.register(a.Get(unix.NFTA_LOOKUP_SREG))
		s := t.sets[name]
		if s.volatile && e.Packet.Lasting {
			s, e.depends = new(set), e.depends|OnState
		}
		is, data := s.find(key)
		e.meant = e.meant || e.device && is != no && key[0].known != 0
		switch {
		case to == nil, is == no:
		case to.Number() != unix.NFT_REG_VERDICT && is == yes:
			e.store(to, exact(data[0].Get(unix.NFTA_DATA_VALUE)...))
		case to.Number() != unix.NFT_REG_VERDICT:
			e.store(to, nil)
		case len(data) == 0:
			opaque(e)
		default:
			for _, d := range data {
				e.verdicts = append(e.verdicts, verdictOf(d))
			}
		}
		return is.unless(a.Get(unix.NFTA_LOOKUP_FLAGS).Number()&unix.NFT_LOOKUP_F_INV != 0)
	}
}
