package seal

import (
	"math/bits"
	"sync/atomic"
)

// Window is the size of a lane's replay window in datagrams. It is large because one worker's flows arrive on several
// sockets, which are drained at different times and each hold thousands of datagrams.
const Window = words*perWord - perWord

const (
	words   = 512
	perWord = 32
)

// window is the replay window of one lane. Each word covers 32 consecutive sequence numbers. Its low half is a bitmap
// and its high half counts laps around the ring, so one atomic operation checks and records a datagram. The lap only
// increases, and bits are never cleared within a lap. No number is therefore accepted twice.
type window struct{ words [words]atomic.Uint64 }

// split returns the word index, lap and bit for a sequence number.
func split(number uint64) (at int, lap, bit uint64) {
	block := number / perWord
	return int(block % words), block / words, 1 << (number % perWord)
}

// end returns the highest accepted sequence number plus one, or 0.
func (w *window) end() uint64 {
	var end uint64
	for at := range w.words {
		if word := w.words[at].Load(); uint32(word) != 0 {
			block := word>>32*words + uint64(at)
			end = max(end, block*perWord+uint64(bits.Len32(uint32(word))))
		}
	}
	return end
}

// isNew reports whether take could accept number. It avoids decrypting obvious replays.
func (w *window) isNew(number uint64) bool {
	at, lap, bit := split(number)
	now := w.words[at].Load()
	return now>>32 < lap || now>>32 == lap && now&bit == 0
}

// take records number. It returns false for a duplicate or a number older than the window.
func (w *window) take(number uint64) bool {
	at, lap, bit := split(number)
	for {
		now := w.words[at].Load()
		next := lap<<32 | bit
		switch {
		case now>>32 > lap:
			return false
		case now>>32 == lap:
			if now&bit != 0 {
				return false
			}
			next |= now
		}
		if w.words[at].CompareAndSwap(now, next) {
			return true
		}
	}
}
