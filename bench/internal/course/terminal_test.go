//go:build e2e

package course

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// terminal is a program of a student on a pseudo-terminal.
type terminal struct {
	transcript
	t    *testing.T
	keys io.Writer
	cmd  *exec.Cmd
}

func (s *student) terminal(args ...string) *terminal {
	t := s.t
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	linktest.Must(t, err)
	linktest.Must(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	linktest.Must(t, err)
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	linktest.Must(t, err)
	defer tty.Close()
	linktest.Must(t, tty.Chown(s.uid, s.uid))
	linktest.Must(t, unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 50, Col: 200}))
	term := &terminal{t: t, keys: master, cmd: s.command(args...)}
	term.cmd.Stdin, term.cmd.Stdout, term.cmd.Stderr = tty, tty, tty
	term.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	linktest.Must(t, term.cmd.Start())
	go io.Copy(term, master)
	t.Cleanup(func() {
		term.cmd.Process.Kill()
		term.cmd.Wait()
		master.Close()
	})
	return term
}

// enter types a line, and waits for each of the texts.
func (term *terminal) enter(line string, texts ...string) {
	term.t.Helper()
	io.WriteString(term.keys, line+"\n")
	term.expect(texts...)
}

func (term *terminal) expect(texts ...string) {
	term.t.Helper()
	for _, text := range texts {
		term.await(term.t, text)
	}
}

// Two terminals share one lab. Both follow it through a reset and into the next lesson, with job control and history intact.
func TestTwoTerminals(t *testing.T) {
	s := newMachine(t).newStudent(t)
	a := s.terminal("overlayctl", "learn", "by-hand")
	a.expect("Lesson 1: Build an overlay by hand", "router", "Step 1 of", "(by-hand 1/6) h1$ ")
	a.enter("help", "hint", "h1$ ")
	a.enter(`answer $(on h2 ip -d link show vx0 | grep -oP 'vxlan id \K\d+')`, "Right.", "(by-hand 2/6) h1$ ")

	b := s.terminal("overlayctl", "learn", "1")
	b.expect("Step 2 of", "(by-hand 2/6) h1$ ")
	b.enter("check --watch", "saw no such device")
	a.enter("solution | bash", "h1$ ")
	b.expect("Step 3 of", "asks a question")
	b.enter("\x03", "(by-hand 3/6) h1$ ")

	// tcpdump works without root, and Ctrl-C ends it and not the lesson.
	b.enter("on router tcpdump -lni h1 icmp", "listening on h1")
	a.enter("ping -c 1 h2", "1 received", "h1$ ")
	b.expect("ICMP echo request")
	b.enter("\x03", " captured", "h1$ ")

	a.enter("on h2", "h2$ ")
	a.enter("sudo ip link add mistake type bridge; echo made-$?", "made-0", "h2$ ")
	a.enter("reset", "Building new hosts", "(by-hand 3/6) h1$ ")
	b.expect("Building new hosts", "(by-hand 3/6) h1$ ")
	b.enter("on h2 ip link show mistake", "does not exist", "h1$ ")
	b.enter("history", "ip link add mistake", "h1$ ")
	b.enter("bash -c 'echo runs-$?; exec cat'", "runs-0")
	b.enter("\x1a", "Stopped", "h1$ ")

	a.enter("next", "you are at step 3 of 6", "h1$ ")
	a.enter("next --skip", "Lesson 2", "$ ")
	b.expect("Lesson 2", "Step 1 of", "$ ")
	a.enter("exit")
	linktest.Must(t, a.cmd.Wait())
	b.enter("ping -c 1 h2", "1 received", "$ ")
	b.enter("exit")
	linktest.Must(t, b.cmd.Wait())
	if left := s.processes(); len(left) > 0 {
		t.Errorf("after the last exit: %v", left)
	}
	inOrder(t, s.run("overlayctl learn"), "by-hand", "at step 3 of 6", "Next: overlayctl learn by-hand")
}

// A lesson that is killed takes its daemons and the student's background jobs with it. newStudent checks that.
func TestKilledLesson(t *testing.T) {
	s := newMachine(t).newStudent(t)
	a := s.terminal("overlayctl", "learn", "black-hole")
	a.expect("h1$ ")
	a.enter("answer large", "Right.", "h1$ ")
	a.enter("setsid nohup sleep 1000; echo started-$?", "started-0")
	linktest.Must(t, a.cmd.Process.Kill())
	a.cmd.Wait()
	inOrder(t, s.play("black-hole"), "Step 2 of 4")
	inOrder(t, s.run("find . -type f | sort"), "history", "progress.json")
	if files := s.run(fmt.Sprintf("find /tmp /run /dev/shm -user %d -not -path '%s*' 2> /dev/null; true", s.uid, s.home)); files != "" {
		t.Errorf("files are left: %s", files)
	}
}
