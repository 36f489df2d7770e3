//go:build e2e

package interop

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestPolicyFaults runs the manual's example for plain namespaces. It starts with a node of the third release, and then takes the rules away.
func TestPolicyFaults(t *testing.T) {
	root(t)
	linktest.Need(t, "ip", "nft")
	old, err := buildThird()
	linktest.Must(t, err)
	all, _ := places(t, lab.IPv4, 2, nil)
	h1, h2 := all[0], all[1]
	h1.start()
	join(t, all[:1], 1)
	h2.release = old
	h2.start()
	h2.ctl(h2.joining(h1)...)
	h1.sh("network create %s --subnet 10.42.0.0/24", network)
	examples := policyExamples(t, "Any container")
	file := examples[0]
	if _, errs, code := h1.feed(file, "policy", "apply", "-"); code != 1 || !strings.Contains(errs, h2.host.Name()) {
		t.Errorf("with a node of the third release: %d, %s", code, errs)
	}
	h2.replace(release{})
	path := t.TempDir() + "/blue.yaml"
	linktest.Must(t, os.WriteFile(path, []byte(file), 0o600))
	for _, line := range lines(strings.ReplaceAll(examples[1], "blue.yaml", path)) {
		h1.prints(`db`, strings.Fields(line)[1:]...)
	}

	p := newPoliced(t)
	for _, line := range lines(policyExamples(t, "Plain namespaces")[0]) {
		args := strings.Fields(line)[1:]
		name := &args[slices.Index(args, "--netns")+1]
		c, was := emptyContainer(t, *name), *name
		*name = c.name
		h2.ctl(args...)
		p.add(was, c)
	}
	p.add("web", script{t: t}.add(h1, network, "web", ""))
	probes := p.matrix(onlyToDatabase(true, "console"))
	p.await(t, "with the policy", probes)

	shell(t, h2.host, "nft flush ruleset")
	p.check(t, "after a firewall reload", probes)

	box := h2.sandbox(network)
	for _, damage := range []string{"nft flush ruleset", "nft flush chain bridge overlayd-policy policy_check_ingress", "ip link delete policy0"} {
		shell(t, box, damage)
		p.await(t, "after "+damage, probes)
	}

	// The kernel refuses the rules while another process owns the table.
	h2.kill()
	shell(t, box, "nft delete table bridge overlayd-policy")
	owner := exec.CommandContext(t.Context(), "nft", "--interactive")
	commands, err := owner.StdinPipe()
	linktest.Must(t, err, box.Do(owner.Start))
	fmt.Fprintln(commands, "add table bridge overlayd-policy { flags owner; }")
	awaitShell(t, box, "nft list tables", "bridge overlayd-policy")
	h2.start()
	h2.prints(`cannot enforce network policy|policy_kernel`, "doctor", "-o", "json")
	p.await(t, "without rules", p.matrix(func(from, to, _ string, _ uint16) bool { return from != "db" && to != "db" }))
	h2.refuses([]string{"a network policy selects it"}, "endpoint", "add", network, "--netns", emptyContainer(t, "replica").name, "--alias", "db")
	linktest.Must(t, commands.Close(), owner.Wait())
	p.await(t, "once the rules can be written", probes)

	// A floating address is protected by its holder's policy, and belongs to no name.
	floating := netip.MustParseAddr("10.42.0.200")
	h2.sh("endpoint update %s db --allow-address %v", network, floating)
	shell(t, p.all["db"], fmt.Sprintf("ip address add %v/24 dev eth0", floating))
	p.all["db"].addresses[0] = floating
	p.await(t, "with a floating address", p.matrix(onlyToDatabase(true, "console")))
}

// sandbox opens the bridge namespace of a network.
func (m *member) sandbox(network string) (ns *link.Sandbox) {
	m.t.Helper()
	vni := m.vniOf(network)
	on(m.t, m.host, func() error {
		id, err := link.NamespaceID()
		if err == nil {
			ns, _, err = link.OpenSandbox(vni, id)
		}
		return err
	})
	m.t.Cleanup(func() { ns.Close() })
	return ns
}
