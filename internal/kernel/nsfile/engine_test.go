package nsfile

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestOnlyRootRunsTheEngine(t *testing.T) {
	linktest.Root(t)
	const nobody = 65534
	for user, want := range map[uint32]bool{0: true, nobody: false} {
		cmd := exec.Command("/bin/sh", "-c", "printf dockerd >/proc/self/comm && echo && read line")
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user}}
		in, errIn := cmd.StdinPipe()
		out, errOut := cmd.StdoutPipe()
		linktest.Must(t, errIn, errOut, cmd.Start())
		_, errRenamed := out.Read(make([]byte, 1))
		got := isEngine(cmd.Process.Pid)
		_, errEnd := in.Write([]byte("\n"))
		linktest.Must(t, errRenamed, errEnd, cmd.Wait())
		if got != want {
			t.Errorf("user %d: got %t", user, got)
		}
	}
}
