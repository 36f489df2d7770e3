//go:build soak

package course

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// Twenty users solve lesson 5 at the same time, each with their own numbers.
func TestClass(t *testing.T) {
	const size = 20
	m := newMachine(t)
	outputs := make([]string, size)
	var class, seated sync.WaitGroup
	seated.Add(size)
	for i := range size {
		cmd := m.newStudent(t).command("overlayctl", "learn", "black-hole")
		var out transcript
		cmd.Stdout, cmd.Stderr = &out, &out
		keys, err := cmd.StdinPipe()
		if err != nil || cmd.Start() != nil {
			t.Fatalf("student %d does not start: %v", i, err)
		}
		class.Go(func() {
			seated.Wait()
			fmt.Fprintln(keys, strings.Join([]string{"answer large", measure, "answer $path",
				"for h in h1 h2; do on $h ip link set blue0 mtu $((path - 50)); done", "check; check; check",
				`answer $(overlayctl mtu | awk '$2 == "eth0" { print $4 }')`}, "\n"))
			keys.Close()
			cmd.Wait()
			outputs[i] = string(out.text)
		})
		go func() {
			defer seated.Done()
			out.wait(t.Context(), "Step 1 of 4")
		}()
	}
	class.Wait()
	paths := make(map[string]bool)
	for _, out := range outputs {
		inOrder(t, out, "Step 1 of 4", "Step 4 of 4", "You have finished this lesson")
		paths[regexp.MustCompile(`path=\d+`).FindString(out)] = true
	}
	if len(paths) < 5 {
		t.Errorf("%d students drew only %v", size, paths)
	}
}
