//go:build e2e

package course

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const patience = 10 * time.Minute

func TestMain(m *testing.M) {
	code := m.Run()
	programtest.Remove()
	os.Exit(code)
}

// machine is a directory that all users can read, with the programs in bin.
type machine struct {
	dir string
	tun string // the mode of /dev/net/tun
}

func newMachine(t *testing.T) *machine {
	t.Helper()
	linktest.Root(t)
	linktest.Need(t, "setpriv", "unshare", "tcpdump", "nft", "curl")
	dir, err := os.MkdirTemp("/tmp", "overlayd-course-") // t.TempDir and TMPDIR may be closed to other users
	linktest.Must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	linktest.Must(t, os.Chmod(dir, 0o755))
	linktest.Must(t, os.Mkdir(dir+"/bin", 0o755))
	for _, name := range []string{"overlayd", "overlayctl"} {
		path, err := programtest.Path(name)
		linktest.Must(t, err)
		if os.Link(path, dir+"/bin/"+name) != nil {
			linktest.Must(t, exec.Command("cp", path, dir+"/bin").Run())
		}
	}
	return &machine{dir: dir, tun: "666"}
}

// student is a user without an account and without privileges.
type student struct {
	*machine
	t    *testing.T
	uid  int
	home string
}

// newStudent returns a user who must have no process left when the test ends.
func (m *machine) newStudent(t *testing.T) *student {
	t.Helper()
	s := &student{machine: m, t: t, uid: 1<<20 + rand.IntN(1<<29)}
	s.home = filepath.Join(m.dir, strconv.Itoa(s.uid))
	linktest.Must(t, os.Mkdir(s.home, 0o700))
	linktest.Must(t, os.Chown(s.home, s.uid, s.uid))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		loop.Until(ctx, 20*time.Millisecond, func() bool { return t.Failed() || len(s.processes()) == 0 })
		for pid, name := range s.processes() {
			t.Errorf("process %d is left: %s", pid, name)
			syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	return s
}

// processes returns the command lines of the student's living processes.
func (s *student) processes() map[int]string {
	found := make(map[int]string)
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		status, _ := os.ReadFile(dir + "/status")
		if !bytes.Contains(status, fmt.Appendf(nil, "Uid:\t%d\t", s.uid)) || bytes.Contains(status, []byte("State:\tZ")) {
			continue
		}
		line, _ := os.ReadFile(dir + "/cmdline")
		pid, _ := strconv.Atoi(filepath.Base(dir))
		found[pid] = strings.ReplaceAll(string(line), "\x00", " ")
	}
	return found
}

// command runs in the student's home, with a PATH that lacks the sbin directories.
func (s *student) command(args ...string) *exec.Cmd {
	const prepare = `mount -t tmpfs tmpfs /dev/net && mknod -m "$1" /dev/net/tun c 10 200 && exec setpriv --reuid "$2" --regid "$2" --clear-groups "${@:3}"`
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	s.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "unshare", append([]string{"--mount", "bash", "-c", prepare, "-", s.tun, strconv.Itoa(s.uid)}, args...)...)
	cmd.Dir, cmd.WaitDelay = s.home, time.Minute
	cmd.Env = []string{"HOME=" + s.home, "PATH=" + s.dir + "/bin:/usr/bin:/bin", "LANG=C.UTF-8", "TERM=dumb"}
	return cmd
}

// try runs a line of bash, and returns all its output and its exit code.
func (s *student) try(line string) (string, int) {
	cmd := s.command("bash", "-c", line)
	out, _ := cmd.CombinedOutput()
	return string(out), cmd.ProcessState.ExitCode()
}

// run is try for a line that has to succeed.
func (s *student) run(line string) string {
	s.t.Helper()
	out, code := s.try(line)
	if code != 0 {
		s.t.Fatalf("%s: exit code %d:\n%s", line, code, out)
	}
	return out
}

// play types lines into the shell of a lesson, and leaves.
func (s *student) play(lesson string, lines ...string) string {
	s.t.Helper()
	cmd := s.command("overlayctl", "learn", lesson)
	cmd.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	out, err := cmd.CombinedOutput()
	if err != nil {
		s.t.Fatalf("overlayctl learn %s: %v:\n%s", lesson, err, out)
	}
	return string(out)
}

// write puts a file of the student's into their home.
func (s *student) write(name, text string) {
	s.t.Helper()
	linktest.Must(s.t, os.WriteFile(filepath.Join(s.home, name), []byte(text), 0o755))
	linktest.Must(s.t, os.Chown(filepath.Join(s.home, name), s.uid, s.uid))
}

// inOrder fails unless the output has all parts, one after the other. Line breaks count as spaces.
func inOrder(t *testing.T, output string, parts ...string) {
	t.Helper()
	rest := strings.Join(strings.Fields(output), " ")
	for _, part := range parts {
		var found bool
		if _, rest, found = strings.Cut(rest, part); !found {
			t.Fatalf("%q is missing, or out of order, in:\n%s", part, output)
		}
	}
}

// transcript collects the output of a process that still runs.
type transcript struct {
	mu   sync.Mutex
	text []byte
	read int
}

func (tr *transcript) Write(p []byte) (int, error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.text = append(tr.text, p...)
	return len(p), nil
}

// wait waits for a text. It returns the output between the last such text and this one, or all since then if it does not come.
func (tr *transcript) wait(ctx context.Context, text string) (before string, found bool) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	loop.Until(ctx, 10*time.Millisecond, func() bool {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		if before, _, found = strings.Cut(string(tr.text[tr.read:]), text); found {
			tr.read += len(before) + len(text)
		}
		return found
	})
	return before, found
}

// await is wait for a text that has to come.
func (tr *transcript) await(t *testing.T, text string) string {
	t.Helper()
	before, found := tr.wait(t.Context(), text)
	if !found {
		t.Fatalf("%q does not come:\n%s", text, before)
	}
	return before
}
