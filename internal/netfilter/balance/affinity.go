package balance

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// The last bits of a client's address are its bucket, and a map has the replica of each bucket:
//
//	dnat to ip saddr & 0.0.3.255 map @ip4_clients_ID
//
// The map follows from the replicas alone. So all hosts agree, and no restart loses anything.

// buckets is a power of two.
const buckets = 1024

// Affinity sends all connections from one address to one backend.
type Affinity struct {
	Service string // its ID; the ports of a service share a map
	// Slots has a name for each of the Pool's Backends. A backend that takes over a name gets the clients of its predecessor.
	Slots []string
}

// owners returns the backend of each bucket, by rendezvous hashing: each slot draws a weight for each bucket, and the highest wins.
// Nodes of different releases must get the same result.
func (p Pool) owners() []netip.Addr {
	owners, highest := make([]netip.Addr, buckets), make([]uint64, buckets)
	for i, backend := range p.Backends {
		weights := rand.NewChaCha8(sha256.Sum256([]byte(p.Affinity.Slots[i])))
		for b := range buckets {
			weight := weights.Uint64()
			if weight >= highest[b] {
				owners[b], highest[b] = backend, weight
			}
		}
	}
	return owners
}

// BackendsFor returns the backends that get the new connections of a client.
func (p Pool) BackendsFor(client netip.Addr) []netip.Addr {
	if p.Affinity == nil || len(p.Backends) == 0 {
		return p.Backends
	}
	bytes := client.As16()
	return []netip.Addr{p.owners()[binary.BigEndian.Uint16(bytes[14:])%buckets]}
}

// pickByClient adds the rule for the pools with affinity, which are given by the keys of their targets.
func (s *builder) pickByClient(pick *nft.Rules, by selector, pools map[string]Pool) {
	if len(pools) == 0 {
		return
	}
	chains, added := map[string]string{}, map[string]bool{}
	for _, key := range slices.Sorted(maps.Keys(pools)) {
		name := by.name + "_clients_" + pools[key].Affinity.Service
		chains[key] = s.prefix + name
		if !added[name] {
			added[name] = true
			s.addBuckets(name, by.family, pools[key])
		}
	}
	pick.Add("", by.match, s.dispatch(by.name+"_affinity", by.field, by.kind, chains))
}

// addBuckets adds the map and the chain of one service.
func (s *builder) addBuckets(name string, family netip.Addr, p Pool) {
	source := nft.Source(family)
	asAddress := func(bucket int) []byte { return append(make([]byte, source.Size-2), nft.U16(uint16(bucket))...) }
	owners := make(map[string]string, buckets)
	for bucket, backend := range p.owners() {
		owners[string(asAddress(bucket))] = string(backend.AsSlice())
	}
	protocol, kind := nft.Family(family)
	s.Sets = append(s.Sets, nft.Set{Set: nftables.Set{Name: s.prefix + name, IsMap: true, KeyType: kind, DataType: kind}, Elements: owners})
	var rules nft.Rules
	rules.Add("", nft.OfFamily(family), []expr.Any{
		source.Load(),
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: source.Size, Mask: asAddress(buckets - 1), Xor: asAddress(0)},
		&expr.Lookup{SourceRegister: 1, SetName: s.prefix + name, DestRegister: 1, IsDestRegSet: true},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(protocol), RegAddrMin: 1},
	})
	s.chain(nftables.Chain{Name: name}, rules)
}
