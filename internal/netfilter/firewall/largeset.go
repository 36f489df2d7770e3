package firewall

import (
	"sync"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// largeSetBytes is the size of a list of elements beyond which ReadLive leaves a set in the kernel: about 2,000 IPv4 addresses.
const largeSetBytes = 32 << 10

// largeSet asks the kernel for single keys, such as a peer's address in a blocklist.
type largeSet struct {
	table *nftables.Table
	name  string

	mu      sync.Mutex
	answers map[string]nft.Attrs // by key; nil = no element matches
}

// find is set.find. The result is unknown for a key that is only partly known, and if the kernel gives no answer.
func (s *largeSet) find(key value) (truth, []nft.Attrs) {
	whole := key.bytes()
	if whole == nil {
		return unknown, nil
	}
	e, err := s.lookup(whole)
	switch {
	case err != nil:
		return unknown, nil
	case e == nil:
		return no, nil
	}
	return yes, []nft.Attrs{e.Get(unix.NFTA_SET_ELEM_DATA)}
}

func (s *largeSet) lookup(key []byte) (nft.Attrs, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e, asked := s.answers[string(key)]; asked {
		return e, nil
	}
	conn, err := nft.Dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	e, err := conn.Lookup(s.table, s.name, key)
	if err == nil {
		s.answers[string(key)] = e
	}
	return e, err
}
