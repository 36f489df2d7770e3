package gso

// Arena is a bump allocator for headers and trains. Allocations are valid until Reset. It is not safe for concurrent
// use.
type Arena struct {
	mem  []byte
	used int
}

// NewArena returns an arena that owns mem, which may be outside the Go heap.
func NewArena(mem []byte) *Arena { return &Arena{mem: mem} }

// Alloc returns n bytes of unspecified content, or nil when the arena is used up.
func (a *Arena) Alloc(n int) []byte {
	if n > len(a.mem)-a.used {
		return nil
	}
	b := a.mem[a.used : a.used+n : a.used+n]
	a.used += n
	return b
}

// Reset frees all allocations.
func (a *Arena) Reset() { a.used = 0 }

// Mark returns the current position, for Release.
func (a *Arena) Mark() int { return a.used }

// Release frees all allocations since mark, which must come from a Mark call after the last Reset.
func (a *Arena) Release(mark int) { a.used = mark }
