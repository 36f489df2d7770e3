package lab

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/bench/testbed"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		programtest.Remove()
		os.Exit(code)
	}))
}

func programsOf(t *testing.T) testbed.Options {
	t.Helper()
	path, err := programtest.Path("overlayd")
	if err != nil {
		t.Fatal(err)
	}
	return testbed.Options{Overlayd: path}
}

// root skips a test that makes namespaces, or fails it where CI=true.
func root(t *testing.T) {
	t.Helper()
	if os.Geteuid() == 0 {
		return
	}
	if os.Getenv("CI") == "true" {
		t.Fatal("needs root")
	}
	t.Skip("needs root")
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// scenario loads a built-in scenario under a unique name and applies change, if not nil.
func scenario(t *testing.T, name string, change func(*testbed.Scenario)) testbed.Scenario {
	t.Helper()
	sc, err := testbed.Load(name)
	if err != nil {
		t.Fatal(err)
	}
	sc.Name = "test-" + strings.ToLower(rand.Text()[:8])
	if change != nil {
		change(&sc)
	}
	return sc
}

func up(t *testing.T, sc testbed.Scenario) *testbed.Lab {
	t.Helper()
	root(t)
	l, err := testbed.Up(within(t), sc, testbed.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	return l
}

// nothingLeft looks for the directory of a lab, which goes last.
func nothingLeft(t *testing.T, sc testbed.Scenario) {
	t.Helper()
	if left, err := filepath.Glob(filepath.Join(testbed.Root, sc.Name+"*")); err != nil || len(left) > 0 {
		t.Errorf("%v is still there, %v", left, err)
	}
}
