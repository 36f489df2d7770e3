package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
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
	files := map[string]string{"go.mod": "module example.org/m\n\ngo 1.26\n"}
	for dir, text := range packages {
		files[dir+"/x_test.go"] = "package x\n\nimport (\n\t\"os\"\n\t\"testing\"\n)\n\nvar _ = os.Exit\n" + text
	}
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRun(t *testing.T) {
	module(t, map[string]string{
		"good":       `func TestA(t *testing.T) { t.Log("chatter") }`,
		"other/good": `func TestOther(t *testing.T) { t.Error("of the same name") }`,
		"skips": `func TestA(t *testing.T) { t.Skip("needs nft") }
			func TestB(t *testing.T) { t.Run("part", func(t *testing.T) { t.Log("first"); t.Skip("needs dig") }); t.Log("last") }`,
		"once": `func TestA(t *testing.T) { if os.Mkdir("ran", 0o755) == nil { t.Skip("not yet") } }`,
		"fails": `func TestA(t *testing.T) { t.Run("part", func(t *testing.T) { t.Error("wrong") }); t.Run("good", func(t *testing.T) { t.Log("chatter") }) }
			func TestPanic(t *testing.T) { panic("deep in it") }
			func FuzzSeed(f *testing.F) { f.Add(1); f.Fuzz(func(t *testing.T, _ int) { t.Error("bad seed") }) }`,
		"long":   `func TestA(t *testing.T) { t.Error("after 1s:\nthe cause"); t.Log("log:\n1\n2\n3\n4\n5"); t.Log("last:\n1\n2\n3\n4\n5") }`,
		"exits":  `func TestMain(m *testing.M) { if len(os.Args) == 3 { m.Run() } }; func TestA(*testing.T) {}`,
		"broken": `func f() int { return "" }; func TestA(*testing.T) {}`,
	})
	for _, tt := range []struct {
		name string
		argv string // arguments, by commas
		code int
		out  []string // must be in the output
		not  string   // must not be
	}{
		{"all well", "-strict,./good", 0, []string{"ok\tgood"}, "chatter"},
		{"packages of one name", "./good ./other/good", 1, []string{"ok\tgood", "of the same name", "failed: other/good TestOther\n    x_test.go:9: of the same name\n"}, ""},
		{"failures show why", "./fails", 1, []string{"wrong", "--- FAIL: TestA/part", "panic: deep in it", "bad seed"}, "ok\tfails"},
		{"subtests that pass are quiet", "--,-run TestA ./fails", 1, []string{"failed: fails TestA\n    x_test.go:9: wrong\n"}, "chatter"},
		{"the summary has further lines", "./long", 1, []string{"failed: long TestA\n    x_test.go:9: after 1s:\n        the cause\n",
			"3\n        and 2 more lines\n    x_test.go:9: last:\n        1\n        2\n        3\n        4\n        5\n"}, ""},
		{"a test that does not run", "./exits", 1, []string{"has not reported a result"}, ""},
		{"a build failure does not end the run", "./broken,./good", 1, []string{"x_test.go:9:", "ok\tgood"}, ""},
		{"skips and their reasons", "./skips", 0, []string{"left out: needs nft: skips TestA\n", "left out: needs dig: skips TestB/part\n"}, ""},
		{"a skip is a failure, strict", "-strict,./skips", 1, []string{"left out: needs nft"}, ""},
		{"a skip made up for later", "-strict,-jobs,1,./once,./once", 0, []string{"ok\tonce"}, "left out"},
		{"tests that run alone", "-alone,TestB,./skips", 0, []string{"# 1 tests run alone", "skips TestB/part"}, ""},
		{"tests are selected", "--,-run TestA|Panic -skip TestA ./fails", 1, []string{"deep in it"}, "wrong"},
		{"a pass without tests", "-strict,--,-run None ./good", 1, []string{"it has no tests"}, ""},
		{"no pass", "-strict", 2, []string{"nothing to do"}, ""},
		{"an unknown flag of a pass", "--,-wrong ./good", 2, []string{"-wrong"}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var out strings.Builder
			if code := run(t.Context(), strings.Split(tt.argv, ","), &out); code != tt.code {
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

// TestSchedule has jobs wait until as many run as may. No more may start.
func TestSchedule(t *testing.T) {
	cores := runtime.NumCPU()
	for _, tt := range []struct {
		name       string
		idle       float64
		most, want int
	}{
		{"idle cores", 1, cores + 2, cores + 2},
		{"busy cores", 0, cores + 2, cores},
		{"alone", 1, 1, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var running, started, readings atomic.Int32
			release := make(chan struct{})
			var once sync.Once
			idle := func() float64 {
				if int(running.Load()) >= tt.want && readings.Add(1) > 2 {
					once.Do(func() {
						if got := int(running.Load()); got != tt.want {
							t.Errorf("%d jobs run, want %d", got, tt.want)
						}
						close(release)
					})
				}
				return tt.idle
			}
			jobs := make([]job, tt.most+5)
			schedule(t.Context(), jobs, tt.most, idle, func(job) { started.Add(1); running.Add(1); <-release })
			if got := int(started.Load()); got != len(jobs) {
				t.Errorf("%d of %d jobs have run", got, len(jobs))
			}
		})
	}
}
