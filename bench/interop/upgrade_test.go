//go:build e2e

package interop

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	lab "github.com/overlayd/overlayd/bench/testbed"
)

// The commits of the releases with which this one works in one cluster.
const (
	firstRelease  = "0dd08cc"
	secondRelease = "e12dd05"
	thirdRelease  = "be8732c"
	fourthRelease = "0c876eca"
	fifthRelease  = "32a7ac08"
	sixthRelease  = "9778c8dd"
)

// release holds a release's binary paths. Empty paths select the current code.
type release struct{ overlayd, overlayctl string }

func buildFirst() (release, error)  { return buildRelease(firstRelease) }
func buildSecond() (release, error) { return buildRelease(secondRelease) }
func buildThird() (release, error)  { return buildRelease(thirdRelease) }
func buildFourth() (release, error) { return buildRelease(fourthRelease) }
func buildFifth() (release, error)  { return buildRelease(fifthRelease) }
func buildSixth() (release, error)  { return buildRelease(sixthRelease) }

// runIn runs a command line of bash in a folder. Go commands in it share the build cache of the tests.
func runIn(dir, line string) error {
	cmd := exec.Command("bash", "-o", "pipefail", "-c", line)
	cmd.Dir, cmd.Env = dir, programtest.Env()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	return nil
}

// buildRelease builds the programs of a commit, once for all tests.
func buildRelease(commit string) (release, error) {
	dir, err := programtest.Release(commit)
	return release{filepath.Join(dir, "overlayd"), filepath.Join(dir, "overlayctl")}, err
}

// replace stops the daemon gracefully and starts another release on the same data.
func (m *member) replace(r release) {
	m.t.Helper()
	if code := m.daemon.terminate(m.t); code != 0 {
		m.t.Errorf("%s: exit code %d", m.host.Name(), code)
	}
	m.release = r
	m.start()
}

// card returns the identity of a container's interface. A recreated interface has a different index.
func (c *container) card(t *testing.T) (card string) {
	t.Helper()
	on(t, c, func() error {
		i, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		addrs, err := i.Addrs()
		card = fmt.Sprint(i.Index, i.HardwareAddr, i.MTU, addrs)
		return err
	})
	return card
}

// TestUpgrade upgrades three managers and a worker from the first release node by node, with one rollback. During each
// step, containers on two other hosts lose no traffic. After each, changes from old and new nodes reach all nodes.
func TestUpgrade(t *testing.T) {
	root(t)
	first, err := buildFirst()
	if err != nil {
		t.Fatal(err)
	}
	all, _ := places(t, lab.IPv4, 5, nil)
	for _, m := range all {
		m.release = first
		m.start()
	}
	outsider := all[4]
	all = all[:4]
	join(t, all, 3)
	all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	containers := attach(t, all)
	meet(t, containers)
	was := essence(t, all[0])
	var cards []string
	for _, c := range containers {
		cards = append(cards, c.card(t))
	}

	// look expects that nothing is lost, and that each node can make a change of which all others learn.
	look := func(after string) {
		t.Helper()
		meet(t, containers)
		for i, c := range containers {
			if now := c.card(t); now != cards[i] {
				t.Errorf("%s: the interface of %s is %s, and was %s", after, c.name, now, cards[i])
			}
		}
		for i, m := range all {
			name := fmt.Sprintf("by-n%d", i+1)
			m.ctl("network", "create", name)
			for _, other := range all {
				settled(t, other.host.Name()+" to learn of "+name, func() (bool, string) {
					got := other.knows()
					return slices.Contains(got, name) && slices.Contains(got, network), fmt.Sprintf("%q", got)
				})
			}
			m.ctl("network", "rm", name)
		}
		if now := essence(t, all[0]); now != was {
			t.Errorf("%s: the cluster is now\n%s\nand was\n%s", after, now, was)
		}
	}
	// step replaces the daemon of one host while containers on two others talk.
	step := func(m *member, to release, what string) {
		t.Helper()
		t.Logf("%s on %s", what, m.host.Name())
		var others []*member
		var talkers []*container
		for i, o := range all {
			if o != m && len(others) < 2 {
				others, talkers = append(others, o), append(talkers, containers[i])
			}
		}
		talk, before := keepTalking(t, talkers[0], talkers[1]), tallies(t, others)
		m.replace(to)
		m.led("")
		look(what)
		talk.end(t, what)
		quiet(t, others, before, what)
	}
	now := release{}
	leader := named(t, all, all[0].led(""))
	step(leader, now, "the leader is upgraded")
	step(all[3], now, "the worker is upgraded")
	rest := slices.DeleteFunc(slices.Clone(all[:3]), func(m *member) bool { return m == leader })
	step(rest[0], now, "a second manager is upgraded")
	// Two of three managers are now new. Restart the old one, so that a new one is its leader.
	step(rest[1], first, "the old manager follows a new leader")
	if rest[1].led("") == fmt.Sprintf("n%d", slices.Index(all, rest[1])+1) {
		t.Error("the old manager leads")
	}
	leader.refuses([]string{"upgrade overlayd on", "n" + rest[1].host.Name()[1:]}, "cluster", "finish-upgrade")
	mixed := *rest[1] // its daemon, and this code's overlayctl
	mixed.release = now
	mixed.refuses([]string{"older release"}, "cluster", "finish-upgrade")
	mixed.refuses([]string{"older than overlayctl"}, "bench", "--to", "n4")
	leader.refuses([]string{"older release"}, "bench", "--to", "n"+rest[1].host.Name()[1:])
	if got := mixed.knows(); !slices.Contains(got, network) {
		t.Errorf("asked of the older release: %q", got)
	}

	// A host with either release can join through a manager with the other one.
	through := func(m *member) []string {
		t.Helper()
		token := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(token, []byte(m.ctl("token", "show", "worker", "--quiet")), 0o600); err != nil {
			t.Fatal(err)
		}
		return []string{"join", "--token-file", token, "--advertise", outsider.address(), m.control()}
	}
	for _, x := range []struct {
		its release
		via *member
	}{{now, rest[1]}, {first, leader}} {
		outsider.replace(x.its)
		outsider.ctl(through(x.via)...)
		if got := outsider.knows(); !slices.Contains(got, network) {
			t.Errorf("a host that joined through %s knows the networks %q", x.via.host.Name(), got)
		}
		outsider.ctl("leave")
	}
	step(rest[0], first, "a manager goes back")
	step(rest[0], now, "it is upgraded again")
	step(rest[1], now, "the last one is upgraded")

	// Until here every node could go back.
	all[3].refuses([]string{"manager"}, "cluster", "finish-upgrade")
	leader.ctl("cluster", "finish-upgrade")
	look("the upgrade is finished")
	outsider.refuses([]string{"install the release that the other nodes have"}, through(leader)...)
}

// TestUnusableMembership starts a daemon with files that are damaged, too permissive or from a newer release. It runs
// without the cluster, reports why and keeps the containers' interfaces. It recovers when the files are restored.
func TestUnusableMembership(t *testing.T) {
	all, _ := members(t, lab.IPv4, 1, nil)
	m := all[0]
	join(t, all, 1)
	m.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	c := attach(t, all)[0]
	was := c.card(t)
	node, identity := filepath.Join(m.dir, "node.json"), filepath.Join(m.dir, "identity")
	good, err := os.ReadFile(node)
	if err != nil {
		t.Fatal(err)
	}
	put := func(text string) {
		t.Helper()
		if err := os.WriteFile(node, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	mode := func(to os.FileMode) {
		t.Helper()
		if err := os.Chmod(identity, to); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct {
		what  string
		spoil func()
		says  string
	}{
		{"cut off", func() { put(string(good[:len(good)/2])) }, "damaged"},
		{"of a newer release", func() { put(strings.Replace(string(good), `"version": 1`, `"version": 99`, 1)) }, "newer release"},
		{"open to others", func() { mode(0o755) }, "chmod 0700"},
	} {
		if code := m.daemon.terminate(t); code != 0 {
			t.Errorf("exit code %d", code)
		}
		x.spoil()
		m.start()
		for _, ask := range []string{"status", "cluster status", "node ls", "leave"} {
			m.refuses([]string{"takes no part in its cluster", x.says, "restart overlayd"}, strings.Fields(ask)...)
		}
		if now := c.card(t); now != was {
			t.Errorf("%s: the interface is %s, and was %s", x.what, now, was)
		}
		put(string(good))
		mode(0o700)
	}
	m.replace(release{})
	m.led("")
	settled(t, "the endpoint to be there", func() (bool, string) {
		text := m.ctl("endpoint", "ls", network)
		return strings.Contains(text, "Attached"), text
	})
	if now := c.card(t); now != was {
		t.Errorf("the interface is %s, and was %s", now, was)
	}
}
