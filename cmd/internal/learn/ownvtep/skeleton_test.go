package ownvtep

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestSkeletonReplacesNothing(t *testing.T) {
	dir := t.TempDir()
	linktest.Must(t, os.WriteFile(filepath.Join(dir, "vtep.py"), []byte("mine"), 0o644), os.Symlink("elsewhere", filepath.Join(dir, "vtep.c")))
	for language, words := range map[string]string{"python": "vtep.py exists", "c": "vtep.c exists", "rust": "python, go or c"} {
		if _, err := writeSkeleton(dir, language, false); err == nil || !strings.Contains(err.Error(), words) {
			t.Errorf("%s: the error is %v", language, err)
		}
	}
	if text, _ := os.ReadFile(filepath.Join(dir, "vtep.py")); string(text) != "mine" {
		t.Errorf("the file now has %q", text)
	}
}

// A solution is its skeleton with lines added right after each gap's comment.
func TestSolutionsFillTheGaps(t *testing.T) {
	for _, name := range []string{"vtep.py", "vtep.go", "vtep.c"} {
		skeleton, err1 := programs.ReadFile("_programs/skeleton/" + name)
		solution, err2 := programs.ReadFile("_programs/solution/" + name)
		linktest.Must(t, err1, err2)
		var rest []string
		gaps, inGap := 0, false
		for line := range strings.Lines(string(solution)) {
			if inGap = inGap && line != "\n" && line != "}\n"; !inGap {
				rest = append(rest, line)
			}
			if strings.Contains(line, " GAP ") {
				gaps, inGap = gaps+1, true
			}
		}
		if gaps != 7 || !slices.Equal(rest, slices.Collect(strings.Lines(string(skeleton)))) {
			t.Errorf("%s has %d gaps, and without their code it is:\n%s", name, gaps, strings.Join(rest, ""))
		}
	}
}

// FuzzDescribe feeds any bytes to all that reads a program's packets.
func FuzzDescribe(f *testing.F) {
	want := append([]byte{8, 0, 0, 0, 1, 2, 3, 0}, "an Ethernet frame"...)
	f.Add(want)
	f.Add(want[8:])
	f.Add([]byte("7: 0100007F:12B5 00000000:0000 07 00000000:00000340"))
	f.Add(slices.Concat(make([]byte, 12), []byte{8, 0, 0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17}, make([]byte, 14), []byte{0, 33, 0, 0}, want))
	f.Fuzz(func(t *testing.T, b []byte) {
		parseSocket(string(b))
		if d, ok := parseDatagram(b); ok && len(d.payload) > d.size {
			t.Errorf("%d bytes of a payload of %d", len(d.payload), d.size)
		}
		describePayload(datagram{payload: b, size: len(b)}, want)
		describeFrame(b, want)
		compareFrames(b, want[8:])
	})
}
