package filter

import (
	"errors"
	"math"
	"slices"

	"golang.org/x/net/bpf"
)

// maxCode is the kernel's instruction limit (BPF_MAXINSNS).
const maxCode = 4096

// code is a program that is generated backwards, because jumps only go forward. The position of an instruction is the
// number of instructions after it.
type code struct{ reversed []bpf.Instruction }

// add prepends an instruction and returns its position.
func (c *code) add(i bpf.Instruction) int {
	c.reversed = append(c.reversed, i)
	return len(c.reversed) - 1
}

// skip returns the jump offset from the next instruction added to a position.
func (c *code) skip(to int) int { return len(c.reversed) - 1 - to }

// jump adds a conditional jump that compares the accumulator with value.
func (c *code) jump(test bpf.JumpTest, value uint32, yes, no int) int {
	// A conditional jump reaches 255 instructions. Another one may be added below, so there is one to spare.
	near := func(to int) int {
		if c.skip(to) < math.MaxUint8 {
			return to
		}
		return c.add(bpf.Jump{Skip: uint32(c.skip(to))})
	}
	yes = near(yes)
	no = near(no)
	return c.add(bpf.JumpIf{Cond: test, Val: value, SkipTrue: uint8(c.skip(yes)), SkipFalse: uint8(c.skip(no))})
}

// forward returns the program in the order in which it runs.
func (c *code) forward() ([]bpf.Instruction, error) {
	if len(c.reversed) > maxCode {
		return nil, errors.New("the filter is too long for the kernel: shorten it")
	}
	out := slices.Clone(c.reversed)
	slices.Reverse(out)
	return out, nil
}

// term is a boolean subexpression of a filter.
type term interface {
	// emit adds code that jumps to yes or no, and returns its start position.
	emit(c *code, yes, no int) int
}

type (
	both   struct{ a, b term }
	either struct{ a, b term }
	not    struct{ a term }
	// test compares what is loaded into the accumulator with a value.
	test struct {
		load  []bpf.Instruction
		cond  bpf.JumpTest
		value uint32
	}
)

func (t both) emit(c *code, yes, no int) int   { return t.a.emit(c, t.b.emit(c, yes, no), no) }
func (t either) emit(c *code, yes, no int) int { return t.a.emit(c, yes, t.b.emit(c, yes, no)) }
func (t not) emit(c *code, yes, no int) int    { return t.a.emit(c, no, yes) }

func (t test) emit(c *code, yes, no int) int {
	at := c.jump(t.cond, t.value, yes, no)
	for _, i := range slices.Backward(t.load) {
		at = c.add(i)
	}
	return at
}

// every is true if all of the terms are, and some if one of them is.
func every(all ...term) term { return join(func(a, b term) term { return both{a, b} }, all) }
func some(all ...term) term  { return join(func(a, b term) term { return either{a, b} }, all) }

func join(two func(a, b term) term, all []term) term {
	out := all[0]
	for _, t := range all[1:] {
		out = two(out, t)
	}
	return out
}
