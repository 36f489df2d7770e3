//go:build e2e

package ruleset

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func shell(t *testing.T, format string, args ...any) string {
	t.Helper()
	script := fmt.Sprintf(format, args...)
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func newApplier(t *testing.T) *Applier {
	a := New(slog.New(slog.DiscardHandler))
	t.Cleanup(func() { linktest.Must(t, a.Close()) })
	return a
}

func run(t *testing.T, a *Applier) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { a.Run(ctx) })
	t.Cleanup(func() { stop(); running.Wait() })
}

// setAll sets each part.
func setAll(t *testing.T, a *Applier) {
	t.Helper()
	rules, routes := a.SetCluster(examples()["cluster"].Cluster)
	linktest.Must(t, rules, routes, a.SetUnderlay(examples()["cluster"].Underlay), a.SetServices(examples()["services"].Services),
		a.SetBridged([]Network{bridgedExample()}, Families{}), a.SetRouted(4097, new(routedExample())), a.PruneRouted(nil))
}

// state lists the rules and routes. It is sorted, because the order of the chains depends on that of the calls.
func state(t *testing.T) string {
	return shell(t, "{ nft --stateless list ruleset; ip route show table all; ip -6 route show table all; } | sort; ip rule")
}

// The files are compared as this machine's nft prints them, which also shows that it can load a saved ruleset.
// Rewrite them with: go test -tags e2e -run Golden -update
func TestGoldenRules(t *testing.T) {
	linktest.Need(t, "nft")
	for name, s := range examples() {
		t.Run(name, func(t *testing.T) {
			linktest.Enter(t)
			var table Table
			defer table.Close()
			_, err := table.write(s.rules(allParts), allParts)
			linktest.Must(t, err)
			got := linktest.NFT(t, "list ruleset")
			reload := func(text string) []string {
				linktest.NFT(t, "flush ruleset\n"+text)
				return strings.Split(linktest.NFT(t, "list ruleset"), "\n")
			}
			have, want := reload(got), reload(golden(t, name+".nft", got))
			for i := range min(len(have), len(want)) {
				if have[i] != want[i] {
					t.Fatalf("line %d is\n%s\nwant\n%s", i+1, have[i], want[i])
				}
			}
		})
	}
}

func TestRepair(t *testing.T) {
	linktest.Need(t, "nft", "ip")
	if !linktest.Alone(t) {
		return
	}
	a := newApplier(t)
	setAll(t, a)
	run(t, a)
	want := state(t)
	for _, command := range []string{
		"nft flush ruleset", "nft flush chain inet overlayd-nat routed_4097_to", "nft flush set inet overlayd-nat cluster_nodes4",
		"nft flush map inet overlayd-nat services_4098_tcp_replica_1", "nft add rule inet overlayd-nat underlay_check accept",
		"nft 'flush ruleset; table inet overlayd-services-1 { chain saved {}; }'",
		"ip route flush table 110999", "ip route flush proto 112", "ip rule del priority 32765 table main",
	} {
		shell(t, "%s", command)
		linktest.Await(t, "the repair after "+command, func() bool { return state(t) == want })
	}
	if a.TakeRepairs() == 0 {
		t.Error("no repair was counted")
	}
	linktest.Must(t, Remove())
}

// A new process changes nothing while its parts arrive one by one, and removes a routed network only when told.
func TestRestart(t *testing.T) {
	linktest.Need(t, "nft", "ip")
	if !linktest.Alone(t) {
		return
	}
	empty := state(t)
	setAll(t, newApplier(t))
	want, a := state(t), newApplier(t)
	for i, step := range []func() error{
		func() error { return a.SetUnderlay(examples()["cluster"].Underlay) },
		func() error { return errors.Join(a.SetCluster(examples()["cluster"].Cluster)) },
		func() error { return a.SetBridged([]Network{bridgedExample()}, Families{}) },
		func() error { return a.PruneRouted([]uint32{4097}) },
		func() error { return a.SetServices(examples()["services"].Services) },
	} {
		if err := step(); err != nil || state(t) != want {
			t.Fatalf("step %d: %v; the host has\n%s", i, err, state(t))
		}
	}
	linktest.Must(t, newApplier(t).PruneRouted(nil))
	if got := state(t); strings.Contains(got, "10.244.") || !strings.Contains(got, "10.42.0.2") {
		t.Errorf("after the routed network was pruned, the host has\n%s", got)
	}
	if linktest.Must(t, Remove()); state(t) != empty {
		t.Errorf("Remove leaves\n%s", state(t))
	}
}

// The tables of be8732c go in the transaction that writes their replacement.
func TestUpgrade(t *testing.T) {
	linktest.Need(t, "nft")
	if !linktest.Alone(t) {
		return
	}
	linktest.NFT(t, "table inet overlayd-routed-4097 { chain c {}; }; table inet overlayd-routed-5 { chain c {}; }; table inet overlayd-services-4096 { chain c {}; }")
	a := newApplier(t)
	for _, step := range []struct {
		gone string
		set  func() error
	}{
		{"overlayd-routed-4097", func() error { return a.SetRouted(4097, new(routedExample())) }},
		{"overlayd-services-4096", func() error { return a.SetServices(examples()["services"].Services) }},
		{"overlayd-routed-5", func() error { return a.PruneRouted(nil) }},
	} {
		before, generation := linktest.NFT(t, "list tables"), nftGeneration(t)
		linktest.Must(t, step.set())
		after := linktest.NFT(t, "list tables")
		if n := nftGeneration(t) - generation; n != 1 || !strings.Contains(before, step.gone) || strings.Contains(after, step.gone) {
			t.Errorf("%s: %d transactions lead from\n%sto\n%s", step.gone, n, before, after)
		}
	}
}

// A part that the kernel refuses keeps its old rules, and does not hold up the others.
func TestOnePartFails(t *testing.T) {
	linktest.Need(t, "nft")
	if !linktest.Alone(t) {
		return
	}
	a, underlay := newApplier(t), examples()["cluster"].Underlay
	linktest.Must(t, a.SetUnderlay(underlay))
	underlay.Interfaces = []string{strings.Repeat("x", 100)}
	if a.SetUnderlay(underlay) == nil {
		t.Fatal("the kernel takes any name")
	}
	linktest.Must(t, a.SetBridged([]Network{bridgedExample()}, Families{}))
	if rules := linktest.NFT(t, "list ruleset"); !strings.Contains(rules, `"wg0"`) || !strings.Contains(rules, "10.42.0.2") {
		t.Errorf("the host has\n%s", rules)
	}
	linktest.NFT(t, "flush ruleset")
	if next := a.Check(); next != retryAfter || a.BridgedFailed() || !strings.Contains(linktest.NFT(t, "list ruleset"), "10.42.0.2") {
		t.Errorf("after a reload, the next check is in %v and the host has\n%s", next, linktest.NFT(t, "list ruleset"))
	}
}

// Only the resolver in an encrypted subnet, and what has a route of its own, is reachable. That holds after RemoveRoutes too.
func TestEncryptedSubnets(t *testing.T) {
	linktest.Need(t, "nft", "ip")
	if !linktest.Alone(t) {
		return
	}
	shell(t, "ip link add eth0 up type veth; ip link set veth0 up; ip address add 192.0.2.1/24 dev eth0; ip route add default dev eth0; ip route add 10.46.0.128/25 dev eth0")
	empty := state(t)
	check := func(when string, want ...bool) {
		t.Helper()
		for i, to := range []string{"10.46.0.1", "10.46.0.53", "10.46.0.200"} {
			c, err := net.Dial("udp", to+":9")
			if err == nil {
				_, err = c.Write(nil)
				c.Close()
			}
			if (err == nil) != want[i] {
				t.Errorf("%s, to %s: %v", when, to, err)
			}
		}
	}
	c, a := Cluster{Encrypted: nets("10.46.0.0/24")}, newApplier(t)
	linktest.Must(t, errors.Join(a.SetCluster(c)))
	check("without a resolver", false, false, true)
	c.Except = addrs("10.46.0.53")
	linktest.Must(t, errors.Join(a.SetCluster(c)))
	check("with a resolver", false, true, true)
	heir := newApplier(t)
	linktest.Must(t, errors.Join(heir.SetCluster(Cluster{Inherit: true, Except: c.Except})))
	check("under a daemon that has no record of the subnet", false, true, true)
	if !heir.Inherits() {
		t.Error("the daemon does not know that it has inherited a subnet")
	}
	linktest.Must(t, RemoveRoutes())
	check("before a downgrade", false, true, true)
	if got := state(t); strings.Contains(got, "110999") {
		t.Errorf("RemoveRoutes leaves\n%s", got)
	}
	linktest.Must(t, errors.Join(newApplier(t).SetCluster(Cluster{})))
	check("under the next daemon", true, true, true)
	if got := state(t); strings.Contains(got, "table inet") || strings.Count(got, "lookup") != strings.Count(empty, "lookup") {
		t.Errorf("the next daemon leaves\n%s", got)
	}
}

// A UDP flow to a published port moves when its task gets no more connections.
func TestServiceFlowsMove(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	a := newApplier(t)
	set := func(tasks ...string) {
		linktest.Must(t, a.SetServices(map[uint32]*balance.Services{1: {Device: "ovh-1", Subnet: nets("10.254.240.0/20")[0], Pools: map[balance.Target]balance.Pool{
			{Protocol: unix.IPPROTO_UDP, Port: 53}: {Backends: addrs(tasks...), Members: addrs(tasks...)},
		}}}))
		a.flows.workers.Wait()
	}
	set("10.254.240.2", "10.254.240.3")
	stays := track(t, unix.IPPROTO_UDP, "192.0.2.9:1", "192.0.2.1:53", "10.254.255.254:1", "10.254.240.2:53")
	track(t, unix.IPPROTO_UDP, "192.0.2.9:2", "192.0.2.1:53", "10.254.255.254:2", "10.254.240.3:53")
	set("10.254.240.2")
	if left, err := ctflow.Sample(10); err != nil || len(left) != 1 || left[0] != stays {
		t.Errorf("conntrack has %v, %v", left, err)
	}
}

// A process may be killed between a change of the rules and its sweep. The next one finds the rules as it wants them.
func TestRestartSweeps(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	start := func() {
		a := newApplier(t)
		linktest.Must(t, errors.Join(a.SetCluster(examples()["cluster"].Cluster)), a.SetBridged([]Network{bridgedExample()}, Families{}))
		a.flows.workers.Wait()
	}
	start()
	unpublished := track(t, unix.IPPROTO_UDP, "192.0.2.9:1", "127.0.0.1:7000", "192.0.2.9:1", "10.42.0.2:7000")
	start()
	if left, err := ctflow.Sample(10); err != nil || slices.Contains(left, unpublished) {
		t.Errorf("conntrack has %v, %v", left, err)
	}
}

// nftGeneration returns the number that each transaction increments.
func nftGeneration(t *testing.T) uint32 {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	linktest.Must(t, err)
	defer conn.Close()
	answers, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN, Flags: netlink.Request}, Data: make([]byte, 4)})
	linktest.Must(t, err)
	return uint32(nft.Attrs(answers[0].Data[4:]).Get(unix.NFTA_GEN_ID).Number())
}
