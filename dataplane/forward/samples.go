package forward

import (
	"net/netip"
	"sync"
)

// SampleLen is how many bytes of a dropped frame a Sample keeps: enough for outer VXLAN, Ethernet, IPv6 and
// TCP headers with options.
const SampleLen = 192

// Sample is one dropped frame, or its beginning.
type Sample struct {
	Seq     uint64 // sequence number, starting at 1
	Time    int64  // nanoseconds on the caller's clock
	Network string // empty if the datagram belongs to no network
	Reason  DropReason
	Egress  bool       // it came from the TAP
	Outer   bool       // Data begins with a VXLAN header
	Sealed  bool       // Data may be plaintext from an encrypted network
	Peer    netip.Addr // source or destination VTEP, if known
	Length  int        // original length in bytes
	Kept    int        // valid bytes in Data
	Data    [SampleLen]byte
}

// Samples is a ring buffer of recent drops, safe for concurrent use. A write copies a few hundred bytes under a mutex.
// That is affordable because a dropped frame needs no further work.
type Samples struct {
	mu   sync.Mutex
	ring []Sample
	next uint64 // sequence number of the next sample
}

// NewSamples returns a ring buffer for n samples.
func NewSamples(n int) *Samples { return &Samples{ring: make([]Sample, n), next: 1} }

// Add stores s with the first SampleLen bytes of data.
func (r *Samples) Add(s Sample, data []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := &r.ring[r.next%uint64(len(r.ring))]
	*slot = s
	slot.Seq = r.next
	slot.Length = len(data)
	slot.Kept = copy(slot.Data[:], data)
	r.next++
}

// After returns the stored samples with a Seq above seq, oldest first.
func (r *Samples) After(seq uint64) []Sample {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := uint64(1)
	if n := uint64(len(r.ring)); r.next > n {
		first = r.next - n
	}
	var out []Sample
	for s := max(first, seq+1); s < r.next; s++ {
		out = append(out, r.ring[s%uint64(len(r.ring))])
	}
	return out
}
