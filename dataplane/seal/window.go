package seal

import (
	"math/bits"
	"sync/atomic"
)

// Window is how far a datagram may be behind the newest of its lane and still be taken. The flows of one worker reach several
// sockets, which are emptied at different times, and each holds thousands of datagrams.
const Window = words*perWord - perWord

const (
	words   = 512
	perWord = 32
)

// window remembers which numbers of a lane have come. Each word stands for 32 consecutive numbers: its lower half has a bit for
// each of them, and its upper half says which 32 numbers these are of all that share the word. So one atomic operation decides on
// a datagram. The upper half only rises, and a bit is never cleared while it stays the same: no number is taken twice.
type window struct{ words [words]atomic.Uint64 }

// split returns where number is noted, what the upper half of that word is then, and its bit.
func split(number uint64) (at int, lap, bit uint64) {
	block := number / perWord
	return int(block % words), block / words, 1 << (number % perWord)
}

// end returns the number after the highest one that was taken, or 0.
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

// isNew reports whether take may still take number. It saves the work of opening what will not be taken.
func (w *window) isNew(number uint64) bool {
	at, lap, bit := split(number)
	now := w.words[at].Load()
	return now>>32 < lap || now>>32 == lap && now&bit == 0
}

// take notes number. It is false if that has come before, or is too old for that to be known.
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
