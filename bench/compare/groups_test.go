package compare

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// fakePrograms leaves only these shell scripts in $PATH.
func fakePrograms(t *testing.T, scripts map[string]string) {
	dir := t.TempDir()
	for name, script := range scripts {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
}

func overviewWithGroups(t *testing.T, workloads ...string) *overview {
	t.Helper()
	v, err := newOverview(t.Context(), &settings{
		overview: true, local: true, rival: rivalAuto, wires: []string{"card", "vm"},
		Options: Options{Contenders: []string{kernelName}, Workloads: workloads, Rounds: 1, Duration: time.Second, Progress: io.Discard},
	})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestTurnsOfGroups(t *testing.T) {
	fakePrograms(t, map[string]string{"nebula": "echo Version: 1.2.3", "nebula-cert": ""})
	const (
		wires = "kernel, encrypted, nebula; kernel-vm, encrypted-vm"
		local = "; bridge-egress, overlayd-egress; bridge-published, overlayd-published; bridge-one-host, overlayd-one-host" +
			"; bridge-host, overlayd-host"
	)
	v, mtus := overviewWithGroups(t), map[string]int{}
	for _, c := range v.contenders {
		mtus[c.name] = 1450
	}
	for want, l := range map[string]loadSpec{wires + local: connectLoad(), wires: bulkLoad(4, false), "kernel, encrypted": sizeLoad(256)} {
		var turns []string
		for _, contenders := range v.turns(&l, mtus) {
			turns = append(turns, strings.Join(contenders, ", "))
		}
		if got := strings.Join(turns, "; "); got != want {
			t.Errorf("%s: got %q, want %q", l.Name, got, want)
		}
	}
	if title := v.groups[0].Title; !strings.Contains(title, "Nebula 1.2.3") {
		t.Errorf("the title %q lacks the version", title)
	}
	if v := overviewWithGroups(t, "size-256"); len(v.groups) != 0 || len(v.warnings) != 2 {
		t.Errorf("without a workload for them: groups %v, warnings %q", v.groups, v.warnings)
	}
}

func TestMissingRival(t *testing.T) {
	root(t)
	fakePrograms(t, map[string]string{"nebula": "echo Version: 1.2.3"})
	args := strings.Fields("--overview --contenders kernel --workloads rtt-tcp --rounds 1 --duration 100ms --rival")
	if _, _, err := bench(t, append(args, "nebula")...); err == nil || !strings.Contains(err.Error(), "nebula-cert is not in $PATH") {
		t.Errorf("by name: %v", err)
	}
	if out, _, err := bench(t, append(args, "auto")...); err != nil || !strings.Contains(out, "no encrypted rival is installed") {
		t.Errorf("auto: %v\n%s", err, out)
	}
}

// startRival starts the lab of a rival alone.
func startRival(t *testing.T, name string) (*contenderLab, error) {
	r, err := new(overview).chooseRival(t.Context(), name)
	if err != nil {
		return nil, err
	}
	s, err := new(plan).startContender(t.Context(), contender{name: name, wire: wireCard, rival: r})
	if err == nil {
		t.Cleanup(func() { linktest.Must(t, s.close()) })
	}
	return s, err
}

func TestRivalThatExits(t *testing.T) {
	root(t)
	fakePrograms(t, map[string]string{"nebula": `[ "$1" = -version ] || { echo bad config; exit 3; }`, "nebula-cert": ""})
	if _, err := startRival(t, "nebula"); err == nil || !strings.Contains(err.Error(), "(exit status 3): bad config") {
		t.Errorf("want the daemon's output, got %v", err)
	}
}
