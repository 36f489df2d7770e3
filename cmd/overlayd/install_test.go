//go:build e2e

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestInstall checks, without compiling, that `go install` accepts this tree from a tagged git repository. go rejects a
// module with a replace directive or a file that cannot be unpacked everywhere.
//
//test:norace
func TestInstall(t *testing.T) {
	const module, version = "github.com/overlayd/overlayd", "v1.2.3"
	top, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	known, err := exec.Command("go", "env", "GOMODCACHE").Output()
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	repository := filepath.Join(home, "repository")
	config := "[url \"file://" + repository + "\"]\n\tinsteadOf = https://" + module + "\n[user]\n\tname = test\n\temail = test@example.com\n"
	if err := os.WriteFile(filepath.Join(home, ".gitconfig"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = home
		cmd.Env = append(os.Environ(), "HOME="+home, "GOPATH="+filepath.Join(home, "go"), "GOMODCACHE="+filepath.Join(home, "modules"),
			// All other modules are those that this test was built from.
			"GOPROXY=file://"+filepath.Join(strings.TrimSpace(string(known)), "cache/download"), "GONOPROXY="+module, "GOSUMDB=off",
			"GOVCS=*:git", "GOFLAGS=-modcacherw")
		cmd.Env = append(cmd.Env, "GIT_CONFIG_GLOBAL="+filepath.Join(home, ".gitconfig"))
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %v: %v\n%s", name, args, err, out)
		}
		return string(out)
	}
	git := func(args ...string) {
		t.Helper()
		run("git", append([]string{"--git-dir=" + repository, "--work-tree=" + top}, args...)...)
	}
	run("git", "init", "--quiet", "--bare", repository)
	git("-C", top, "add", "--all", ".")
	git("commit", "--quiet", "--message", "all")
	git("tag", version)
	for _, program := range []string{"overlayd", "overlayctl"} {
		if out := run("go", "install", "-n", module+"/cmd/"+program+"@"+version); !strings.Contains(out, `mod\t`+module+`\t`+version) {
			t.Errorf("%s is not of version %s:\n%.2000s", program, version, out)
		}
	}
}
