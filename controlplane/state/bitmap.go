package state

import "math/bits"

const (
	fanout   = 64
	leafBits = 12 // log2 of a leaf's capacity: 64 words of 64 bits
)

// bitmap is a set of integers from 0 to a bound. It finds the next free number in O(log bound), however full it is. It
// is a 64-way tree that omits empty nodes.
type bitmap struct {
	height int // levels above the leaves
	root   *bitNode
}

// bitNode is a leaf with words or a branch with children. Bit i of full is set if word or child i is full.
type bitNode struct {
	full  uint64
	used  int // number of non-empty words or children
	words *[fanout]uint64
	kids  *[fanout]*bitNode
}

// newBitmap makes a set for numbers below 2^width.
func newBitmap(width int) *bitmap {
	height := 0
	for leafBits+6*height < width {
		height++
	}
	return &bitmap{height: height}
}

func newBitNode(height int) *bitNode {
	if height == 0 {
		return &bitNode{words: new([fanout]uint64)}
	}
	return &bitNode{kids: new([fanout]*bitNode)}
}

// shift returns the right shift that yields the child index in a node of this height.
func shift(height int) int { return leafBits + 6*(height-1) }

func (b *bitmap) add(n uint64) {
	if b.root == nil {
		b.root = newBitNode(b.height)
	}
	b.root.add(b.height, n)
}

func (b *bitmap) remove(n uint64) {
	if b.root != nil && b.root.remove(b.height, n) {
		b.root = nil
	}
}

// missing returns the smallest number from n on that is not in the set. It may be beyond the bound; ok is false if
// there is none at all.
func (b *bitmap) missing(n uint64) (found uint64, ok bool) {
	if n>>(leafBits+6*b.height) != 0 {
		return 0, false
	}
	return b.root.missing(b.height, n)
}

func (b *bitNode) add(height int, n uint64) {
	i := n >> 6 % fanout
	if height > 0 {
		i = n >> shift(height) % fanout
		if b.kids[i] == nil {
			b.kids[i] = newBitNode(height - 1)
			b.used++
		}
		b.kids[i].add(height-1, n)
		if b.kids[i].full == ^uint64(0) {
			b.full |= 1 << i
		}
		return
	}
	if b.words[i] == 0 {
		b.used++
	}
	b.words[i] |= 1 << (n % 64)
	if b.words[i] == ^uint64(0) {
		b.full |= 1 << i
	}
}

// remove reports whether the node is empty now.
func (b *bitNode) remove(height int, n uint64) bool {
	if height > 0 {
		i := n >> shift(height) % fanout
		if b.kids[i] == nil {
			return false
		}
		b.full &^= 1 << i // the child no longer contains n
		if b.kids[i].remove(height-1, n) {
			b.kids[i] = nil
			b.used--
		}
		return b.used == 0
	}
	i := n >> 6 % fanout
	if b.words[i] == 0 {
		return false
	}
	b.words[i] &^= 1 << (n % 64)
	if b.words[i] != ^uint64(0) {
		b.full &^= 1 << i
	}
	if b.words[i] == 0 {
		b.used--
	}
	return b.used == 0
}

// missing returns a number relative to the start of the node. It ignores the bits of n above the node's range.
func (b *bitNode) missing(height int, n uint64) (uint64, bool) {
	width := leafBits + 6*height
	n &= 1<<width - 1
	if b == nil {
		return n, true
	}
	if height == 0 {
		i := n >> 6
		if free := ^b.words[i] >> (n % 64) << (n % 64); free != 0 {
			return i<<6 | uint64(bits.TrailingZeros64(free)), true
		}
		later := ^b.full >> 1 >> i << i << 1
		if later == 0 {
			return 0, false
		}
		i = uint64(bits.TrailingZeros64(later))
		return i<<6 | uint64(bits.TrailingZeros64(^b.words[i])), true
	}
	s := shift(height)
	i := n >> s
	if b.full>>i&1 == 0 {
		if found, ok := b.kids[i].missing(height-1, n); ok {
			return i<<s | found, true
		}
	}
	later := ^b.full >> 1 >> i << i << 1
	if later == 0 {
		return 0, false
	}
	i = uint64(bits.TrailingZeros64(later))
	found, ok := b.kids[i].missing(height-1, 0)
	return i<<s | found, ok
}
