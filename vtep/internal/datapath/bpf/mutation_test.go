//go:build soak

package bpf

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// mutated are the packages with programs, below vtep.
var mutated = []string{"internal/datapath/tables", "internal/datapath/steer", "tap", "inject"}

// unobservable matches the names of the mutants that behave like the original. They are not run.
var unobservable = []string{
	// A failed read leaves zeros on the stack, and the next check refuses those.
	`(answerARP|answerND|parseIPv[46]|parseOuter|parseTCP|(Divert|Assign) > parse): .\.Read(At)?\(.*, never$`,
	`from read\(header.TCPMinLen\), never$`,
	`from readAfterIP\(b, (0, udpAt|header.UDPLen, vxlanAt),.*, never$`,
	// Every packet at a tc hook has an Ethernet header.
	`(readEthernet|uplinkProgram): p\.Read\(0,.*, never$`,
	// These calls change bytes that have been read before, and fail only if the kernel is out of memory.
	`: p\.Write(At)?\(.*"lost"\).*, never$`,
	`shortcut: p\.Write\(dstAt, .*, never$`,
	`decapsulate: p\.adjustRoom\(.*"lost"\).*, never$`,
	`^toTransit > pushEthernet: .*, never$`,
	`checkMSS: asm.JNE.Imm\(asm.R0, 0, fail\).*, never$`,
	// The target is the next instruction.
	`noteSegmentSize: b\.WriteAt\(`,
	// The index is always within the array. Only older verifiers demand the check.
	`findGate: .*, never$`,
	// The jump only saves writing the same value again.
	`noteSeen: .*, never$`,
	`unlessReceiver\(sharedGateway, unchanged\), never$`,
	// While a daemon runs, checkSize has refused every UDP GSO packet. The jump only saves the later checks.
	`^arriveOver > splitInnerUDP: p\.ifAlive\(end\), never$`,
	// A remote station has no port, and neither a multicast nor the zero address is a station.
	`^checkPort > checkSender: asm.JNE.Imm\(asm.R1, local,.*, never$`,
	`^(checkAsker|checkLocalSender) > checkUnicast: asm.JSet.*, never$`,
	`^checkLocalSender > checkUnicast: asm.JEq.Imm\(asm.R1, 0, fail\) from .*, never$`,
	// The kernel assigns no UDP socket in a lookup for TCP, and the addresses of the other family read as zeros.
	`^loadLookup: asm.JNE.Imm\(asm.R1, f\[1\], "kernel"\) #[12], never$`,
	// These probe the kernel, so one kernel shows only one of their results.
	`^accepts > open: `,
}

// TestEveryJumpIsTested makes each conditional jump of the programs never taken, and then always taken. Each time the
// verifier must reject the program, or one of the package's tests named Test...Checks must fail.
//
// A mutant is a jump in the source, as reached from one caller. Its name is
// "caller > function: source from call, never" or "..., always". MUTANTS is a regular expression that selects names.
func TestEveryJumpIsTested(t *testing.T) {
	linktest.Root(t)
	linktest.Need(t, "go")
	t.Setenv("CI", "true") // a test must not skip because a mutant makes a probe fail
	selected, s := regexp.MustCompile(os.Getenv("MUTANTS")), instrument(t)
	for _, dir := range mutated {
		t.Run(path.Base(dir), func(t *testing.T) {
			binary := filepath.Join(t.TempDir(), "test")
			mustRun(t, exec.Command("go", "test", "-c", "-trimpath", "-vet=off", "-overlay", s.overlay, "-o", binary, "../../../"+dir))
			tests := strings.Fields(mustRun(t, exec.Command(binary, "-test.list=^Test.*Checks$")))
			list := exec.Command(binary, "-test.run=Checks$")
			list.Env = append(os.Environ(), "MUTANT_LIST=1")
			jumps := s.jumps(dir, mustRun(t, list))
			if len(jumps) == 0 {
				t.Fatal("the tests assemble no program")
			}
			for _, taken := range []string{"never", "always"} {
				fates := map[string]int{}
				for _, j := range jumps {
					name := j.name + ", " + taken
					if !selected.MatchString(name) {
						continue
					}
					fate := "unobservable"
					if !slices.ContainsFunc(unobservable, func(re string) bool { return regexp.MustCompile(re).MatchString(name) }) {
						fate = try(t, binary, tests, "MUTANT="+j.prefix, "MUTANT_TAKEN="+taken)
					}
					if fates[fate]++; fate == "survived" {
						t.Errorf("%s: no test fails: %s", j.line, name)
					}
				}
				t.Logf("%d jumps, %s taken: %v", len(jumps), taken, fates)
			}
		})
	}
}

// try runs tests until one fails. It moves that one to the front, because it is likely to catch the next mutant too.
func try(t *testing.T, binary string, tests []string, env ...string) (fate string) {
	for i, test := range tests {
		cmd := exec.Command(binary, "-test.run=^"+test+"$", "-test.failfast")
		cmd.Env = append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		switch {
		case err == nil:
			continue
		case !strings.Contains(string(out), "--- FAIL"):
			t.Fatalf("%s with %q: %v\n%s", test, env, err, out)
		case strings.Contains(string(out), "load program: "):
			return "rejected by the verifier"
		}
		copy(tests[1:], tests[:i])
		tests[0] = test
		return "caught"
	}
	return "survived"
}

func mustRun(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, regexp.MustCompile(`(?m)^jump .*\n`).ReplaceAll(out, nil))
	}
	return string(out)
}

// sources describes the instrumented packages. The keys are "file:line".
type sources struct {
	overlay        string // the file for go build -overlay
	function, text map[string]string
}

// instrument makes copies of the sources in which each jump passes through package mutant. Lines keep their numbers.
func instrument(t *testing.T) *sources {
	const assembler, mutant = `"github.com/cilium/ebpf/asm"`, `"github.com/overlayd/overlayd/vtep/internal/datapath/bpf/testdata/mutant"`
	isJump := regexp.MustCompile(`^(asm\.J[A-Z]\w+|op)\.(Imm|Reg)(32)?$`)
	temp, replace := t.TempDir(), map[string]string{}
	s := &sources{filepath.Join(temp, "overlay.json"), map[string]string{}, map[string]string{}}
	for _, dir := range append([]string{"internal/datapath/bpf"}, mutated...) {
		files, _ := filepath.Glob("../../../" + dir + "/*.go") // the pattern is valid
		for _, file := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
			data, err := os.ReadFile(file)
			linktest.Must(t, err)
			set := token.NewFileSet()
			tree, err := parser.ParseFile(set, file, data, 0)
			linktest.Must(t, err)
			source, edited, done := string(data), "", 0
			lines, offset := strings.Split(source, "\n"), func(p token.Pos) int { return set.Position(p).Offset }
			ast.Inspect(tree, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.FuncDecl:
					for line := set.Position(n.Pos()).Line; line <= set.Position(n.End()).Line; line++ {
						at := fmt.Sprintf("%s/%s:%d", dir, filepath.Base(file), line)
						text, _, _ := strings.Cut(lines[line-1], "//")
						s.function[at], s.text[at] = n.Name.Name, strings.TrimSpace(text)
					}
				case *ast.CallExpr:
					from, to, through := offset(n.Pos()), offset(n.End()), "Jump"
					if source[from:to] == "asm.Return()" {
						through = "Exit"
					} else if !isJump.MatchString(source[from:offset(n.Lparen)]) {
						break
					}
					edited += fmt.Sprintf("%smutant.%s(%s, %[3]q)", source[done:from], through, source[from:to])
					done = to
				}
				return true
			})
			if done > 0 {
				original, err := filepath.Abs(file)
				replace[original] = filepath.Join(temp, fmt.Sprint(len(replace), ".go"))
				edited = strings.Replace(edited+source[done:], assembler, assembler+"; "+mutant, 1)
				linktest.Must(t, err, os.WriteFile(replace[original], []byte(edited), 0o600))
			}
		}
	}
	data, err := json.Marshal(map[string]any{"Replace": replace})
	linktest.Must(t, err, os.WriteFile(s.overlay, data, 0o600))
	return s
}

type jump struct {
	prefix     string // selects it in package mutant
	name, line string
}

// jumps returns those jumps in the output of package mutant that belong to a package.
func (s *sources) jumps(dir, output string) []jump {
	// These functions emit jumps on behalf of their callers.
	shorthands := strings.Fields("jumpIf ifHeadless ifAlive ifFlag unlessFlag findNetwork findStation count countForwarded dropLost adjustRoom changeProtocol checkIPv4Sum")
	helper := func(at string) bool {
		return strings.HasPrefix(at, "internal/datapath/bpf/") || strings.HasPrefix(at, "internal/datapath/tables/") && slices.Contains(shorthands, s.function[at])
	}
	found := map[string]jump{}
	for line := range strings.Lines(output) {
		line, is := strings.CutPrefix(line, "jump ")
		if !is {
			continue
		}
		fields := strings.Split(strings.TrimSuffix(line, "|\n"), "|")
		source, repeat, stack := fields[0], fields[1], fields[2:]
		own := slices.IndexFunc(stack, func(at string) bool { return !helper(at) })
		if own < 0 || path.Dir(stack[own]) != dir {
			continue
		}
		j := jump{name: s.function[stack[own]], line: path.Base(stack[own])}
		if i := slices.IndexFunc(stack[own:], func(at string) bool { return !helper(at) && s.function[at] != j.name }); i > 0 {
			j.name, fields = s.function[stack[own+i]]+" > "+j.name, fields[:2+own+i+1]
		}
		if own > 0 {
			source = s.text[stack[own]]
		}
		if j.name += ": " + source; repeat != "0" {
			j.name += " #" + repeat
		}
		if own+1 < len(stack) && !helper(stack[own+1]) {
			j.name += " from " + s.text[stack[own+1]]
		}
		j.prefix = strings.Join(fields, "|") + "|"
		found[j.prefix] = j
	}
	maps.DeleteFunc(found, func(prefix string, _ jump) bool { // a function that tests call directly, too
		_, covered := found[prefix[:strings.LastIndex(prefix[:len(prefix)-1], "|")+1]]
		return covered
	})
	return slices.SortedFunc(maps.Values(found), func(a, b jump) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.prefix, b.prefix)) })
}
