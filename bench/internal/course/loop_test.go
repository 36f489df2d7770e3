//go:build e2e

package course

import (
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// measure finds the path MTU of lesson 5 as its text teaches.
const measure = `for s in $(seq 1300 1472); do ping -c 1 -W 3 -M do -s $s h2 > /dev/null || break; done; path=$((s + 27)); echo "path=$path"`

// A student takes lesson 5 in three sittings, with mistakes.
func TestLoop(t *testing.T) {
	s := newMachine(t).newStudent(t)
	first := s.play("black-hole", "check", "answer", "answer many", "answer LARGE", "on router ip route", measure,
		"answer $((path - 28))", "hint", "hint", "answer $path bytes")
	inOrder(t, first, "Lesson 5", "Step 1 of 4", "asks a question", "write answer many", "Not yet. The first command", "Right.", "Step 2 of 4",
		"no login on router", "That is the largest SIZE", "Hint 1 of 3", "Hint 2 of 3", "Right.", "Step 3 of 4")
	path, _ := strconv.Atoi(regexp.MustCompile(`path=(\d+)`).FindStringSubmatch(first)[1])
	set := func(host string, mtu int) string { return fmt.Sprintf("on %s ip link set blue0 mtu %d", host, mtu) }

	// The hint follows the check that failed. The values are the same as before.
	inOrder(t, s.play("5", "answer 3", "check", set("h1", 1000), "check", "hint", set("h1", path-50), "check", "hint", "reset", "ip link show blue0"),
		"Welcome back", "Step 3 of 4", "this step has no question", "not yet expected 200000 bytes of TCP", "saw a connection, 0 bytes",
		"ok expected 200000", "not yet expected that the overlay still carries", "lower than it needs to be",
		"not yet expected that a large UDP datagram from h2", "UDP has no such handshake", "Building new hosts", "mtu 1450")

	inOrder(t, s.play("5", set("h1", path-50), set("h2", path-50), "check", "on c1 curl -sS -m 60 c2/100000 | wc -c", fmt.Sprint("answer ", path-60), "hint; true"),
		"ok expected no change on router", "Building new hosts", "Step 4 of 4", "100000", "Right.", "You have finished this lesson", "you have passed all steps")
	inOrder(t, s.run("overlayctl learn"), "The MTU black hole done")
	inOrder(t, s.play("5", "answer large", "reset --all"), "It starts over", "Step 1 of 4", "Step 2 of 4", "Step 1 of 4")
	inOrder(t, s.run("overlayctl learn"), "The MTU black hole done")
}

// Root takes a lesson in namespaces of its own too, and tcpdump can change to its user there.
func TestRootLearns(t *testing.T) {
	m := newMachine(t)
	cmd := exec.Command(m.dir+"/bin/overlayctl", "learn", "black-hole")
	cmd.Env = []string{"XDG_STATE_HOME=" + t.TempDir(), "PATH=/usr/bin:/bin"}
	cmd.Stdin = strings.NewReader("ping -i 0.1 h2.blue > /dev/null &\ntcpdump -ni eth0 -c 1 udp\nls /proc/1/root/run/netns\n")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	inOrder(t, string(out), "VXLAN, flags [I]", "h1 h2 router")
}

// The student's usual environment works in a lesson, and a second `overlayctl learn` in it destroys nothing.
func TestEnvironment(t *testing.T) {
	s := newMachine(t).newStudent(t)
	s.run("mkdir own")
	s.write("own/overlayctl", "#!/bin/sh\necho an older release\n")
	inOrder(t, s.run(`echo 'curl -sS h2.blue; overlayctl learn 1; hostname' | http_proxy=http://127.0.0.1:9 PATH=$HOME/own:$PATH `+s.dir+`/bin/overlayctl learn 5`),
		"hello from h2", "this terminal is in the lesson black-hole already", "h1")
	// An editor gets a hangup before its hosts go.
	s.play("5", `bash -c 'trap "echo saved > recovery; exit" HUP; touch started; sleep 1000 & wait' &`, "until [ -e started ]; do sleep 0.1; done", "reset")
	inOrder(t, s.run("cat recovery"), "saved")
}

func TestProgressFile(t *testing.T) {
	s := newMachine(t).newStudent(t)
	s.run("mkdir -p state/overlayd/learn")
	for text, want := range map[string]string{
		`{"format": 1, "lessons": {"by-hand": {"step": 2, `: "remove it to start the course again",
		`{"format": 2}`: "use the newer overlayctl",
	} {
		s.write("state/overlayd/learn/progress.json", text)
		out, code := s.try("XDG_STATE_HOME=$HOME/state overlayctl learn 1")
		if inOrder(t, out, "progress.json", want); code != 1 || s.run("cat state/overlayd/learn/progress.json") != text {
			t.Errorf("%s: exit code %d, or the file has changed", text, code)
		}
	}
	out, _ := s.try("HOME=/nonexistent overlayctl learn 1")
	inOrder(t, out, "save your progress", "set XDG_STATE_HOME")
}
