package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	actAsInit()
	m.Run()
}

// module makes a module the working directory. Each text is the tests of a package.
func module(t *testing.T, packages map[string]string) {
	t.Helper()
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module example.org/m\n\ngo 1.26\n")
	for dir, text := range packages {
		write(t, dir+"/x_test.go", "package x\n\nimport (\n\t\"os\"\n\t\"testing\"\n)\n\nvar _ = os.Exit\n"+text)
	}
}

func write(t *testing.T, name, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func TestRun(t *testing.T) {
	module(t, map[string]string{
		"good":       `func TestA(t *testing.T) { t.Log("chatter") }`,
		"other/good": `func TestOther(t *testing.T) { t.Error("of the same name") }`,
		"skips": `func TestA(t *testing.T) { t.Skip("needs nft") }
			func TestB(t *testing.T) { t.Run("part", func(t *testing.T) { t.Log("first"); t.Skip("needs dig") }); t.Log("last") }`,
		"path": `func TestA(t *testing.T) {
				if _, err := os.Stat(os.Getenv("PATH") + "/go"); err != nil { t.Error(err) }
				if _, err := os.Stat(os.Getenv("PATH") + "/ls"); err == nil { t.Error("ls is on the PATH") }
			}`,
		"fails": `func TestA(t *testing.T) { t.Run("part", func(t *testing.T) { t.Error("wrong") }); t.Run("good", func(t *testing.T) { t.Log("chatter") }) }
			func TestPanic(t *testing.T) { panic("deep in it") }
			func FuzzSeed(f *testing.F) { f.Add(1); f.Fuzz(func(t *testing.T, _ int) { t.Error("bad seed") }) }`,
		"long":   `func TestA(t *testing.T) { t.Error("after 1s:\nthe cause"); t.Log("log:\n1\n2\n3\n4\n5"); t.Log("last:\n1\n2\n3\n4\n5") }`,
		"buried": `func TestA(t *testing.T) { t.Error("the cause"); for i := range 20 { t.Logf("the logs of h%d end with:\nx.go:1: noise", i) } }`,
		"exits":  `func TestMain(*testing.M) {}; func TestA(*testing.T) {}`,
		"broken": `func f() int { return "" }; func TestA(*testing.T) {}`,
	})
	write(t, "empty/README", "go list warns that this folder has no package")
	write(t, "good/y_test.go", "//go:build e2e\n\npackage x\n\nimport \"testing\"\n\nfunc TestLater(t *testing.T) { t.Error(\"of e2e\") }\n")
	for _, tt := range []struct {
		name string
		argv string // arguments
		code int
		out  []string // must be in the output
		not  string   // must not be
	}{
		{"all well", "-strict ./good ./path", 0, []string{"%  good\n", "2 passed, 0 failed, 0 skipped\n", "and runs 1 more with Docker"}, "chatter"},
		{"another tier", "-tiers e2e ./good", 1, []string{"of e2e", "0 passed, 1 failed", "`make test` runs 1 more"}, ""},
		{"packages of one name", "./good ./other/good", 1, []string{"%  good\n", "failed: other/good TestOther\n    x_test.go:9: of the same name\n"}, ""},
		{"failures show why", "./fails", 1, []string{"wrong", "--- FAIL: TestA/part", "panic: deep in it", "bad seed", "0 passed, 3 failed"}, "%  fails"},
		{"tests are selected, and subtests that pass are quiet", "-run TestA ./fails", 1, []string{"failed: fails TestA\n    x_test.go:9: wrong\n", " 1 failed"}, "chatter"},
		{"the summary has further lines", "./long", 1, []string{"failed: long TestA\n    x_test.go:9: after 1s:\n        the cause\n",
			"3\n        and 2 more lines\n    x_test.go:9: last:\n        1\n        2\n        3\n        4\n        5\n"}, ""},
		{"the summary has no logs of hosts", "./buried", 1, []string{"failed: buried TestA\n    x_test.go:9: the cause\n0 passed"}, ""},
		{"a test that does not run", "./exits", 1, []string{"has not reported a result"}, ""},
		{"a build failure does not end the run", "./broken ./good", 1, []string{"x_test.go:9:", "%  good\n", "broken was not built"}, ""},
		{"skips and their reasons", "./skips", 0, []string{"skipped: needs nft: skips TestA\n", "skipped: needs dig: skips TestB/part\n", "1 passed, 0 failed, 2 skipped"}, ""},
		{"a skip is a failure, strict", "-strict ./skips", 1, []string{"nothing may be skipped"}, ""},
		{"a list", "-list -tiers e2e -docker newest ./good", 0, []string{`{"Package":"good","Name":"TestLater","Path":"` + newestFolder + `"}`}, "building"},
		{"a list has no messages of the go command", "-list ./good ./empty/...", 0, []string{`"Name":"TestA"`}, "go: "},
		{"an unknown engine", "-docker 28 ./good", 2, []string{`"28" is no Docker engine`}, ""},
		{"no test", "-run None ./good", 1, []string{"no test is selected"}, ""},
		{"no package", "-strict", 2, []string{"at least one package"}, ""},
		{"an unknown tier", "-tiers unit ./good", 2, []string{`"unit" is no tier`}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var out strings.Builder
			if code := run(t.Context(), strings.Fields(tt.argv), &out); code != tt.code {
				t.Errorf("exit code %d, want %d:\n%s", code, tt.code, &out)
			}
			for _, want := range tt.out {
				if !strings.Contains(out.String(), want) {
					t.Errorf("the output lacks %q:\n%s", want, &out)
				}
			}
			if tt.not != "" && strings.Contains(out.String(), tt.not) {
				t.Errorf("the output has %q:\n%s", tt.not, &out)
			}
		})
	}
}

// TestAlone has each test note its beginning and its end. The one that runs alone has finished before another begins.
func TestAlone(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	note := fmt.Sprintf(`func note(t *testing.T) {
			f, _ := os.OpenFile(%q, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
			f.WriteString(t.Name() + " ")
			t.Cleanup(func() { f.WriteString("end ") })
		}
		`, log)
	module(t, map[string]string{
		"a": note + "func TestA(t *testing.T) { note(t) }",
		"b": note + "func TestB(t *testing.T) { note(t) }\n//test:alone\nfunc TestAlone(t *testing.T) { note(t) }",
	})
	var out strings.Builder
	code := run(t.Context(), []string{"./a", "./b"}, &out)
	order, _ := os.ReadFile(log)
	if code != 0 || !strings.HasPrefix(string(order), "TestAlone end ") || strings.Count(string(order), "end") != 3 {
		t.Errorf("exit code %d, and the order %s:\n%s", code, order, &out)
	}
	for _, want := range []string{" min  run 1 tests alone", " min  build the tests that run in parallel", " min  run 2 tests in parallel"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output lacks %q:\n%s", want, &out)
		}
	}
}

func TestBackground(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "nice")
	inBackground(cmd)
	if out, err := cmd.Output(); err != nil || string(out) != "19\n" {
		t.Errorf("the nice value is %q: %v", out, err)
	}
}

// TestIsolation has two tests make the same files. Neither sees those of the other, and none are left.
func TestIsolation(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	name := fmt.Sprint("runner-test-", time.Now().UnixNano())
	module(t, map[string]string{"x": fmt.Sprintf(`func TestA(t *testing.T) {
			for _, dir := range []string{"/run/", "/etc/netns/"} { if err := os.Mkdir(dir+%q, 0o755); err != nil { t.Error(err) } }
			if os.Getppid() != 1 { t.Error("its parent is not process 1") }
		}
		func TestB(t *testing.T) { TestA(t) }`, name)})
	var out strings.Builder
	if code := run(t.Context(), []string{"./x"}, &out); code != 0 {
		t.Errorf("exit code %d:\n%s", code, &out)
	}
	for _, dir := range []string{"/run/", "/etc/netns/"} {
		if os.Remove(dir+name) == nil {
			t.Errorf("%s was left in %s", name, dir)
		}
	}
}

// TestMountPoint has two runs overlap. The folder stays until both have ended, and for good if it was there before.
func TestMountPoint(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "netns")
	exists := func() bool { _, err := os.Stat(dir); return err == nil }
	first, second := holdMountPoint(dir), holdMountPoint(dir)
	if first(); !exists() {
		t.Error("the first run has removed it under the second")
	}
	if second(); exists() {
		t.Error("the last run has left it")
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if holdMountPoint(dir)(); !exists() {
		t.Error("a folder of the machine was removed")
	}
}
