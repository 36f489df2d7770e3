package seal

import (
	"crypto/cipher"
	"encoding/binary"
	"sync/atomic"
)

// Fault says what is wrong with a datagram.
type Fault uint8

// The results of Open. Sound means success.
const (
	Sound    Fault = iota
	Forged         // failed authentication, or too short
	Replayed       // a duplicate, or older than the replay window
)

// Opening is the receiver's half of a key. Any number of goroutines may use it at the same time.
type Opening struct {
	index   uint32
	aead    cipher.AEAD
	salt    [saltLen]byte
	used    atomic.Bool
	windows [MaxLanes]atomic.Pointer[window] // allocated on a lane's first authentic datagram
}

// NewOpening makes the receiver's half of k.
func NewOpening(k Key) (*Opening, error) {
	aead, salt, err := k.open()
	if err != nil {
		return nil, err
	}
	return &Opening{index: k.Index, aead: aead, salt: salt}, nil
}

// Windows are the replay windows of an Opening, by lane.
type Windows map[uint8]*[words]uint64

// Windows returns a copy of the replay windows. Nobody may use o afterwards, or the copy would accept replays.
func (o *Opening) Windows() Windows {
	all := Windows{}
	for lane := range o.windows {
		if w := o.windows[lane].Load(); w != nil {
			saved := new([words]uint64)
			for i := range saved {
				saved[i] = w.words[i].Load()
			}
			all[uint8(lane)] = saved
		}
	}
	return all
}

// ResumeOpening continues the Opening of k that returned these windows. They may be used once only.
func ResumeOpening(k Key, windows Windows) (*Opening, error) {
	o, err := NewOpening(k)
	if err != nil {
		return nil, err
	}
	for lane, saved := range windows {
		w := new(window)
		for i, word := range saved {
			w.words[i].Store(word)
		}
		o.windows[lane].Store(w)
		o.used.Store(true)
	}
	return o, nil
}

// Index returns the key index.
func (o *Opening) Index() uint32 { return o.index }

// Used reports whether a datagram has been opened.
func (o *Opening) Used() bool { return o.used.Load() }

// Seen returns a lower bound on the datagrams sent, from the highest sequence number on each lane. It exceeds the
// sender's Sealing.Datagrams only if the sender's counters were rolled back. It reads 4 KB per active lane.
func (o *Opening) Seen() uint64 {
	var n uint64
	for i := range o.windows {
		if w := o.windows[i].Load(); w != nil {
			n += w.end()
		}
	}
	return n
}

// Opener is one goroutine's scratch space for decryption. The zero value is ready to use.
type Opener struct{ nonce [nonceLen]byte }

// Open decrypts a datagram in place and returns the plaintext. It accepts each datagram only once, even under
// concurrent calls. After a fault, the buffer's content is unspecified but includes no plaintext.
func (with *Opener) Open(o *Opening, datagram []byte) ([]byte, Fault) {
	if len(datagram) < Overhead || !Is(datagram) || binary.BigEndian.Uint32(datagram[offIndex:]) != o.index {
		return nil, Forged
	}
	lane, number := datagram[offLane], binary.BigEndian.Uint64(datagram[offLane:])&(1<<laneBits-1)
	if number > MaxNumber {
		return nil, Forged
	}
	w := o.windows[lane].Load()
	if w != nil && !w.isNew(number) {
		return nil, Replayed
	}
	copy(with.nonce[:], o.salt[:])
	copy(with.nonce[saltLen:], datagram[offLane:HeaderLen])
	text, err := o.aead.Open(datagram[HeaderLen:HeaderLen], with.nonce[:], datagram[HeaderLen:], nil)
	if err != nil {
		return nil, Forged
	}
	if w == nil {
		// Allocate only after authentication, so that forged datagrams cannot consume memory.
		o.windows[lane].CompareAndSwap(nil, new(window))
		w = o.windows[lane].Load()
	}
	if !w.take(number) {
		clear(text)
		return nil, Replayed
	}
	if !o.used.Load() {
		o.used.Store(true)
	}
	return text, Sound
}
