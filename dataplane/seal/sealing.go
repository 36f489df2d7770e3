package seal

import (
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
)

// Sealing is the sender's half of a key.
type Sealing struct {
	index uint32
	aead  cipher.AEAD
	lanes []Lane
}

// Lane seals datagrams for one worker. It is for one goroutine, Account apart.
type Lane struct {
	s     *Sealing
	nonce [nonceLen]byte // here, as it goes through an interface and would be allocated otherwise
	next  uint64         // lane and number of the next datagram
	end   uint64         // and after the last
	bytes uint64
	told  atomic.Uint64 // bytes, as others may read them
	count atomic.Uint64 // datagrams, as others may read them
	_     [64]byte      // so that workers do not write to one cache line
}

// NewSealing makes the sender's half of k for a number of workers. There must be one of each key, ever.
func NewSealing(k Key, lanes int) (*Sealing, error) {
	if lanes < 1 || lanes > MaxLanes {
		return nil, fmt.Errorf("sealing for %d workers: choose 1 to %d", lanes, MaxLanes)
	}
	aead, salt, err := k.open()
	if err != nil {
		return nil, err
	}
	s := &Sealing{index: k.Index, aead: aead, lanes: make([]Lane, lanes)}
	for i := range s.lanes {
		l := &s.lanes[i]
		l.s = s
		copy(l.nonce[:], salt[:])
		l.next = uint64(i) << laneBits
		l.end = l.next + MaxNumber + 1
	}
	return s, nil
}

// Index returns that of the key.
func (s *Sealing) Index() uint32 { return s.index }

// Lane returns the lane of worker i, which must be below the number that NewSealing was told.
func (s *Sealing) Lane(i int) *Lane { return &s.lanes[i] }

// Bytes returns how many bytes have been sealed, as far as workers have called Account. Any goroutine may ask.
func (s *Sealing) Bytes() uint64 {
	var n uint64
	for i := range s.lanes {
		n += s.lanes[i].told.Load()
	}
	return n
}

// Datagrams returns how many datagrams have been sealed, as far as workers have called Account. Any goroutine may ask.
func (s *Sealing) Datagrams() uint64 {
	var n uint64
	for i := range s.lanes {
		n += s.lanes[i].count.Load()
	}
	return n
}

// Account publishes how much the lane has sealed: after each train, as it costs what a few bytes of it do.
func (l *Lane) Account() {
	l.told.Store(l.bytes)
	l.count.Store(l.next & (1<<laneBits - 1))
}

// Seal appends the sealed datagram to dst and returns it. It does not allocate if dst has room for it, with Overhead bytes more.
// datagram may lie where it is to be sealed, HeaderLen bytes behind the end of dst, and must not overlap with it otherwise.
//
// It is false, and dst as it was, when the key is used up. The number of a datagram is never used again, whatever becomes of it.
func (l *Lane) Seal(dst, datagram []byte) ([]byte, bool) {
	if l.next == l.end || l.bytes >= MaxBytes {
		return dst, false
	}
	at := len(dst)
	dst = slices.Grow(dst, len(datagram)+Overhead)[:at+HeaderLen]
	h := dst[at:]
	binary.BigEndian.PutUint32(h, mark)
	binary.BigEndian.PutUint32(h[offIndex:], l.s.index)
	binary.BigEndian.PutUint64(h[offLane:], l.next)
	binary.BigEndian.PutUint64(l.nonce[saltLen:], l.next)
	l.next++
	l.bytes += uint64(len(datagram) + TagLen)
	return l.s.aead.Seal(dst, l.nonce[:], datagram, nil), true
}
