//go:build e2e

package course

import (
	"io"
	"strings"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A student goes from the skeleton to a finished program, which passes all remaining steps with one command.
func TestOwnVTEP(t *testing.T) {
	linktest.Need(t, "python3")
	s := newMachine(t).newStudent(t)
	out := s.play("own-vtep",
		"check",
		"skeleton python",
		"skeleton python",
		"check python3 vtep.py",
		"check ip link add vx0 type vxlan id 1 dstport 4789",
		"check python3 vtep.py >/dev/null",
		`sed -i '/GAP 1/a\    header = bytes([8, 0, 0, 0]) + (VNI << 8).to_bytes(4, "big")' vtep.py`,
		"cd /; check; cd",
		"skeleton --solved python",
		"vtep python3 solved-vtep.py &",
		"until ip route | grep -q tap0 && ping -c 1 -W 5 h3.blue; do sleep 0.1; done",
		"check",
		"kill %%; wait",
		"check python3 solved-vtep.py")
	inOrder(t, out, "saw none; name it", "Wrote vtep.py", "vtep.py exists", "^^ first wrong byte", "Operation not permitted",
		"ok expected frames from the TAP", "Step 2 of 6", "Fill in GAP 2",
		"Your VTEP runs on h1", "1 received", "stop your `vtep` command",
		"Step 3 of 6: Flood", "Fill in GAP 3", "Your program does this already", "Step 6 of 6", "TCP to arrive intact", "You have finished this lesson")
}

// The program and its daemon end with a check that is interrupted, and even with one that is killed.
func TestOwnVTEPEndsWithCheck(t *testing.T) {
	s := newMachine(t).newStudent(t)
	s.write("stubborn", "#!/bin/sh\ntrap '' INT TERM HUP\nsetsid sleep 86399 &\nwhile :; do sleep 0.01; done\n")
	var out transcript
	cmd := s.command("overlayctl", "learn", "own-vtep")
	cmd.Stdout, cmd.Stderr = &out, &out
	in, err := cmd.StdinPipe()
	linktest.Must(t, err)
	linktest.Must(t, cmd.Start())
	find := func(prefix string) int {
		for pid, line := range s.processes() {
			if strings.HasPrefix(line, prefix) {
				return pid
			}
		}
		return 0
	}
	out.await(t, "Step 1 of 6")
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		_, err := io.WriteString(in, "check ./stubborn; echo check has ended\n")
		linktest.Must(t, err)
		linktest.Await(t, "the daemon", func() bool { return find("sleep 86399") != 0 })
		if pid := find("check ./stubborn"); pid != 0 {
			linktest.Must(t, syscall.Kill(pid, signal))
		}
		out.await(t, "check has ended")
		linktest.Await(t, "the end of the program", func() bool { return find("sleep 86399") == 0 && find("/bin/sh") == 0 })
	}
	linktest.Must(t, in.Close(), cmd.Wait())
}
