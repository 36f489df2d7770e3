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

// Lane encrypts datagrams for one worker. Other goroutines may read only the totals that Account publishes.
type Lane struct {
	s         *Sealing
	nonce     [nonceLen]byte // a local variable would escape through the AEAD interface
	next      uint64         // lane and number of the next datagram
	end       uint64         // value of next when the lane is exhausted
	bytes     uint64
	published atomic.Uint64 // bytes, as published by Account
	count     atomic.Uint64 // datagrams, as published by Account
	_         [64]byte      // prevents false sharing between workers
}

// NewSealing returns the sender's half of k, with one lane per worker. Never call it twice for the same key.
func NewSealing(k Key, lanes int) (*Sealing, error) {
	if lanes < 1 || lanes > MaxLanes {
		return nil, fmt.Errorf("encrypting with %d workers: choose 1 to %d", lanes, MaxLanes)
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

// Index returns the key index.
func (s *Sealing) Index() uint32 { return s.index }

// Lane returns the lane of worker i. i must be less than the lane count passed to NewSealing.
func (s *Sealing) Lane(i int) *Lane { return &s.lanes[i] }

// Bytes returns the bytes encrypted up to each lane's last Account. It is safe for concurrent use.
func (s *Sealing) Bytes() uint64 {
	var n uint64
	for i := range s.lanes {
		n += s.lanes[i].published.Load()
	}
	return n
}

// Datagrams returns the datagrams encrypted up to each lane's last Account. It is safe for concurrent use.
func (s *Sealing) Datagrams() uint64 {
	var n uint64
	for i := range s.lanes {
		n += s.lanes[i].count.Load()
	}
	return n
}

// Account publishes the lane's totals. It is cheap enough to call after each train.
func (l *Lane) Account() {
	l.published.Store(l.bytes)
	l.count.Store(l.next & (1<<laneBits - 1))
}

// Seal encrypts datagram and appends the result to dst. It does not allocate if dst has capacity for
// len(datagram)+Overhead more bytes. To encrypt in place, put datagram HeaderLen bytes past the end of dst. Any other
// overlap is forbidden.
//
// If the key is exhausted, Seal returns dst unchanged and false. A sequence number is never reused, even if its
// datagram is not sent.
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
