// Package mutant changes one conditional jump while a BPF program is assembled. TestEveryJumpIsTested compiles calls to
// it into copies of the sources.
//
// A jump is named by its expression, its position in a loop, and the call stack that emits it.
package mutant

import (
	"fmt"
	"os"
	"runtime"
	"strings"

	"github.com/cilium/ebpf/asm"
)

var (
	list   = os.Getenv("MUTANT_LIST") != "" // print the name of each jump
	chosen = os.Getenv("MUTANT")            // the beginning of the names of the jumps to change
	always = os.Getenv("MUTANT_TAKEN") == "always"

	previous [32]uintptr
	repeats  int
)

// Jump returns ins, or a jump in its place that is never or always taken. That is still conditional, because the verifier
// rejects unreachable code.
func Jump(ins asm.Instruction, expression string) asm.Instruction {
	var stack [32]uintptr
	n := runtime.Callers(2, stack[:])
	if repeats++; stack != previous {
		previous, repeats = stack, 0
	}
	if !list && !strings.HasPrefix(chosen, expression) {
		return ins
	}
	name := fmt.Sprintf("%s|%d|", expression, repeats)
	for frames, more := runtime.CallersFrames(stack[:n]), true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if _, file, ours := strings.Cut(f.File, "/vtep/"); ours && !strings.HasSuffix(file, "_test.go") {
			name += fmt.Sprintf("%s:%d|", file, f.Line)
		}
	}
	switch {
	case list:
		fmt.Println("jump", name)
	case strings.HasPrefix(name, chosen) && always:
		return asm.JGE.Imm(ins.Dst, 0, ins.Reference())
	case strings.HasPrefix(name, chosen):
		return asm.JLT.Imm(ins.Dst, 0, ins.Reference())
	}
	return ins
}

// Exit returns ins. The next jump is not part of the same loop.
func Exit(ins asm.Instruction, _ string) asm.Instruction {
	clear(previous[:])
	return ins
}
