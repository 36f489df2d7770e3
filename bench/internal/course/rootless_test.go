//go:build e2e

package course

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const twoContainers = `name: pair
hosts:
  - {name: h1, underlay: [192.0.2.1/24], cluster: manager, containers: [c1]}
  - {name: h2, underlay: [198.51.100.1/24], cluster: worker, containers: [c2]}
networks:
  - {name: blue, subnets: [10.42.0.0/24], endpoints: [{container: c1}, {container: c2, ip: [10.42.0.7]}]}
`

// Two users have labs of the same name. Names resolve in them, and the last `lab down` leaves no process.
func TestLabWithoutRoot(t *testing.T) {
	m := newMachine(t)
	one, other := m.newStudent(t), m.newStudent(t)
	one.write("pair.yaml", twoContainers)
	one.run("overlayctl lab up pair.yaml && overlayctl lab up kernel-only")
	inOrder(t, other.run("overlayctl lab up kernel-only > /dev/null && overlayctl lab status"), "kernel-only")
	if out, code := other.try("overlayctl lab exec pair c1 -- true"); code != 1 || !strings.Contains(out, "pair is not up") {
		t.Errorf("another user enters the lab: exit code %d: %s", code, out)
	}
	inOrder(t, one.run("overlayctl lab exec pair c1 -- ping -c 1 -w 60 c2"), "10.42.0.7", "1 received")
	inOrder(t, one.run("overlayctl lab exec kernel-only h1 -- sh -c 'getent ahostsv4 h2 h2.blue; nft list tables; pwd'"), "198.51.100.1 STREAM h2", "10.42.0.2 STREAM h2.blue", one.home)
	inOrder(t, one.run("OVERLAYD_SOCKET=/nowhere overlayctl lab exec pair h1 -- overlayctl lab exec pair h2 -- overlayctl status"), "h2")
	if out, code := one.try("echo in | overlayctl lab exec pair h1 -- sh -c 'cat; exit 7'"); code != 7 || out != "in\n" {
		t.Errorf("exit code %d and %q, want 7 and the input", code, out)
	}

	cmd := one.command("overlayctl", "lab", "exec", "pair", "h1", "--", "bash", "-c", "trap 'exit 3' TERM; echo ready; sleep 1000 > /dev/null & wait")
	var out transcript
	cmd.Stdout = &out
	linktest.Must(t, cmd.Start())
	out.await(t, "ready")
	linktest.Must(t, cmd.Process.Signal(syscall.SIGTERM))
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 3 {
		t.Errorf("after SIGTERM: %v, want exit code 3", cmd.ProcessState)
	}

	// A command dies with the process that the user sees.
	cmd = one.command("overlayctl", "lab", "exec", "pair", "h1", "--", "bash", "-c", "echo ready; exec sleep 999")
	cmd.Stdout = &out
	linktest.Must(t, cmd.Start())
	out.await(t, "ready")
	linktest.Must(t, cmd.Process.Kill())
	cmd.Wait() // returns when nobody has the output open any more, or after WaitDelay
	if left := fmt.Sprint(one.processes()); strings.Contains(left, "sleep 999") {
		t.Errorf("after SIGKILL: %s", left)
	}

	// A shell gives the terminal back to the script that started it.
	term := one.terminal("bash", "-c", `SHELL=/bin/sh PS1='in> ' overlayctl lab exec pair h1; echo "code $?"; read -r line; echo "read $line"`)
	term.expect("in> ")
	term.enter("exit 4", "code 4")
	term.enter("this", "read this")

	// The machine may resolve names with a service that knows no lab. What the user has put into /etc/hosts stays.
	one.run(`unshare -Um --map-current-user --keep-caps bash -c 'echo "hosts: dns" > nss && mount --bind nss /etc/nsswitch.conf &&
		printf "192.0.2.77 mine" > hosts && mount --bind hosts /etc/hosts &&
		echo "{name: nss, hosts: [{name: h9, underlay: [192.0.2.1/24]}]}" > nss.yaml &&
		unshare -n bash -c "overlayctl lab up nss.yaml && overlayctl lab exec nss h9 -- getent hosts h9 mine && overlayctl lab down nss"'`)

	one.run("overlayctl lab down pair && overlayctl lab exec kernel-only h1 -- ping -c 1 -w 60 h2.blue && overlayctl lab down kernel-only")
	if left := one.processes(); len(left) > 0 {
		t.Errorf("after the last lab: %v", left)
	}
	other.run("overlayctl lab exec kernel-only h1 -- ping -c 1 -w 60 h2.blue && overlayctl lab down kernel-only")
}

func TestLabRunWithoutRoot(t *testing.T) {
	inOrder(t, newMachine(t).newStudent(t).run("overlayctl lab run --slack 10 kernel-peer"), "checks passed", "everything is removed")
}

// Commands that start at once end up in one set of namespaces.
func TestLabsAtOnce(t *testing.T) {
	s := newMachine(t).newStudent(t)
	inOrder(t, s.run(`for n in 1 2 3 4 5 6; do echo "{name: l$n, hosts: [{name: h, underlay: [192.0.2.1/24]}]}" > $n.yaml; overlayctl lab up $n.yaml > /dev/null & done
		wait; overlayctl lab status; for n in 1 2 3 4 5 6; do overlayctl lab down l$n > /dev/null & done; wait`),
		"l1 l2 l3 l4 l5 l6") // newStudent finds the holder, if a lab is left
}

// Where the system forbids something, the error says what an administrator has to do.
func TestRefusals(t *testing.T) {
	m := newMachine(t)
	m.tun = "600"
	s := m.newStudent(t)
	for line, remedy := range map[string]string{
		"overlayctl lab up two-hosts": "chmod 666 /dev/net/tun",
		"overlayctl learn own-vtep":   "chmod 666 /dev/net/tun",
		// The limit and the covered file belong to a user namespace of this test.
		"unshare -U --map-current-user --keep-caps bash -c 'echo 0 > /proc/sys/user/max_user_namespaces; overlayctl learn 1'":    "sysctl -w user.max_user_namespaces=",
		"unshare -Um --map-current-user --keep-caps bash -c 'mount --bind /dev/null /proc/uptime; overlayctl lab run two-hosts'": "devcontainer.json",
	} {
		out, code := s.try(line)
		if inOrder(t, out, "administrator", remedy); code != 1 {
			t.Errorf("%s: exit code %d", line, code)
		}
	}
	// The kernel's VXLAN needs no TAP. A student who has come to a step that does can still go back.
	s.run("mkdir -p .local/state/overlayd/learn")
	s.write(".local/state/overlayd/learn/progress.json", `{"format": 1, "seed": "s", "lessons": {"by-hand": {"step": 5, "steps": 6}}}`)
	out, _ := s.try("overlayctl learn 1")
	inOrder(t, out, "step 6 does not start", "chmod 666", "overlayctl learn --restart by-hand")
	inOrder(t, s.run("overlayctl learn --restart by-hand"), "Step 1 of")
	out, _ = s.try("mkdir few && ln -s $(command -v bash ip ping) few && unshare -Um --map-current-user --keep-caps bash -c " +
		"'mount -t tmpfs none /usr/sbin; PATH=$PWD/few " + m.dir + "/bin/overlayctl learn 5'")
	inOrder(t, out, "this lesson needs", "apt install", "nftables curl")
}

// Root's labs stay where `ip netns` and other users' `lab status` see them.
func TestRootsLab(t *testing.T) {
	m := newMachine(t)
	s := m.newStudent(t)
	s.write("root.yaml", strings.Replace(twoContainers, "pair", "course-root", 1))
	ctl := func(args ...string) string {
		out, err := exec.Command(m.dir+"/bin/overlayctl", append([]string{"lab"}, args...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("lab %v: %v:\n%s", args, err, out)
		}
		return string(out)
	}
	ctl("up", s.home+"/root.yaml")
	defer ctl("down", "course-root")
	inOrder(t, ctl("exec", "course-root", "c1", "--", "ping", "-c", "1", "-w", "60", "c2"), "10.42.0.7", "1 received")
	inOrder(t, s.run("overlayctl lab status; ip netns"), "course-root", "-c1")
}

// The socket of a user's labs has no permissions, so both ends check who the other is. Root plays the other user.
func TestOtherUsersSocket(t *testing.T) {
	s := newMachine(t).newStudent(t)
	name := fmt.Sprintf("@overlayd/%d/labs", s.uid)
	taken, err := net.Listen("unixpacket", name)
	linktest.Must(t, err)
	out, _ := s.try("timeout 60 overlayctl lab up kernel-only")
	inOrder(t, out, "user 0 has taken the socket")
	taken.Close()

	s.run("overlayctl lab up kernel-only")
	defer s.run("overlayctl lab down kernel-only")
	conn, err := net.Dial("unixpacket", name)
	linktest.Must(t, err)
	defer conn.Close()
	if n, err := conn.Read(make([]byte, 1)); err == nil {
		t.Errorf("another user gets %d bytes, and with them the namespaces", n)
	}
}
