package hosttest

import (
	_ "embed"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

//go:embed init.sh
var initScript string

// Host is a running host.
type Host struct {
	PID      int       // of its first process
	Commands io.Writer // the host runs each line in the background
	PowerOff func()    // may be called again
}

// Boot starts a host that runs until the end of the test. Its disk is dir/NAME, and its log dir/NAME.log. Its eth0 has the given MAC
// address and no IP address, and is a port of the bridge "switch".
func Boot(t testing.TB, dir, name, mac string) *Host {
	t.Helper()
	cmd := exec.Command("bash", "-ec", fmt.Sprintf(`exec >>$1.log 2>&1
		for parent in %s; do
			own=$parent/$%s-%d; mkdir $own
			[ ! -e $parent/cpuset.cpus ] || cp $parent/cpuset.{cpus,mems} $own
			echo 0 >$own/cgroup.procs
		done
		exec unshare --cgroup bash -c "$0" init.sh $1 $PWD/$1`, strings.Join(cgroupParents(), " "), cgroupVariable, time.Now().UnixNano()),
		initScript, name)
	cmd.Dir = dir
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
	}
	commands, err := cmd.StdinPipe()
	linktest.Must(t, err, cmd.Start())
	h := &Host{PID: cmd.Process.Pid, Commands: commands, PowerOff: sync.OnceFunc(func() {
		defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
		Sh(t, "ip link del %s", name) // first, so that no connection is closed
	})}
	t.Cleanup(h.PowerOff)
	Sh(t, "ip link add %s up master switch type veth peer name eth0 address %s netns %d", name, mac, h.PID)
	Await(t, name+" to boot", func() error {
		if _, err := os.Stat(h.Path("/run/booted")); err != nil {
			log, _ := os.ReadFile(filepath.Join(dir, name+".log"))
			return fmt.Errorf("%w\n%s", err, log)
		}
		return nil
	})
	Sh(t, "%s sh -c 'ip link set lo up; ip link set eth0 up'", h.Prefix())
	return h
}

// Prefix makes a command run on the host.
func (h *Host) Prefix() string { return fmt.Sprintf("nsenter -t %d -n -m -p -u ", h.PID) }

// Path returns the name by which the test reaches a file of the host.
func (h *Host) Path(file string) string { return fmt.Sprintf("/proc/%d/root%s", h.PID, file) }
