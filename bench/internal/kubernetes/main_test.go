//go:build e2e

package kubernetes

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	repository = "../../.."
	// These tell the inner process the folder of the images, and the name of its cgroups.
	imagesVariable, cgroupVariable = "OVERLAYD_TEST_IMAGES", "OVERLAYD_TEST_CGROUP"
)

var programs = []string{"kubelet", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubectl", "etcd", "containerd", "busybox", "nft", "iptables", "nsenter", "make"}

func TestMain(m *testing.M) {
	flag.Parse()
	programtest.AddTools()
	lacks := slices.ContainsFunc(programs, func(name string) bool { _, err := exec.LookPath(name); return err != nil })
	if os.Getenv(imagesVariable) != "" {
		if err := errors.Join(unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""), unix.Mount("proc", "/proc", "proc", 0, "")); err != nil {
			panic(err)
		}
	} else if !lacks && os.Geteuid() == 0 && flag.Lookup("test.list").Value.String() == "" {
		if err := isolated(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	m.Run()
}

// isolated builds the images, and runs the tests in new namespaces.
func isolated() error {
	defer programtest.Remove()
	images, err := programtest.Once("images", func(dir string) error {
		cmd := exec.Command("sh", "-ec", `make image IMAGEFILE="$0/overlayd.tar"
			install -D "$(command -v busybox)" "$0/root/usr/bin/sleep"
			cp "$0/root/usr/bin/sleep" "$0/root/usr/bin/httpd"
			go run ./.ci/image localhost/sleep:1 "$(go env GOARCH)" "$0/root" sleep 86400 >"$0/sleep.tar"`, dir)
		cmd.Dir, cmd.Env, cmd.Stderr = repository, programtest.Env(), os.Stderr
		return cmd.Run()
	})
	if err != nil {
		return fmt.Errorf("build the images: %w", err)
	}
	name := fmt.Sprint("overlayd-test-", time.Now().UnixNano())
	defer removeCgroups(name)
	signal.Notify(make(chan os.Signal, 1), os.Interrupt) // the inner process gets it too
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), imagesVariable+"="+images, cgroupVariable+"="+name), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	return cmd.Run()
}

// cgroupParents returns where nodes get their cgroups: below those of this process, or at the root of cgroup v2.
func cgroupParents() (dirs []string) {
	const root = "/sys/fs/cgroup"
	if _, err := os.Stat(root + "/cgroup.controllers"); err == nil {
		return []string{root}
	}
	own, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.FieldsSeq(string(own)) {
		fields := strings.SplitN(line, ":", 3)
		dirs = append(dirs, filepath.Join(root, cmp.Or(strings.TrimPrefix(fields[1], "name="), "unified"), fields[2]))
	}
	return dirs
}

func removeCgroups(name string) {
	var dirs []string
	for _, parent := range cgroupParents() {
		tops, _ := filepath.Glob(filepath.Join(parent, name+"-*"))
		for _, top := range tops {
			_ = filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
				if err == nil && d.IsDir() {
					dirs = append(dirs, path)
				}
				return nil
			})
		}
	}
	for _, dir := range slices.Backward(dirs) {
		if err := os.Remove(dir); err != nil {
			fmt.Println(err)
		}
	}
}

// try runs a script, and returns all that it prints.
func try(script string, prefix ...string) (string, error) {
	args := append(prefix, "bash", "-eo", "pipefail", "-c", script)
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func sh(t testing.TB, format string, args ...any) string {
	t.Helper()
	out, err := try(fmt.Sprintf(format, args...))
	linktest.Must(t, err)
	return out
}

// await waits until check succeeds.
func await(t testing.TB, what string, check func() error) {
	t.Helper()
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(500 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatalf("waited in vain for %s: %v", what, err)
		}
	}
}

// has fails unless a text, with its white space as single spaces, matches a regular expression.
func has(text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(strings.Join(strings.Fields(text), " ")) {
		return fmt.Errorf("no %q in:\n%s", pattern, text)
	}
	return nil
}

// awaitOutput waits until a script prints something, whatever its exit code.
func awaitOutput(t testing.TB, script, pattern string) {
	t.Helper()
	await(t, script, func() error { out, _ := try(script); return has(out, pattern) })
}
