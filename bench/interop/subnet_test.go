//go:build e2e

package interop

import (
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestSubnetHidesNothing expects default subnets to avoid what the host uses, and a report of a subnet that hides a gateway.
func TestSubnetHidesNothing(t *testing.T) {
	linktest.Need(t, "ip")
	all, _ := members(t, lab.IPv4, 2, nil)
	join(t, all, 1)
	boss, worker := all[0], all[1]
	creates := func(m *member, name, want string) {
		t.Helper()
		if text := m.ctl("network", "create", name); !strings.Contains(text, want) {
			t.Errorf("want %s: %s", want, text)
		}
	}
	shellIn(t, worker.host, `
		ip route add default via 10.0.0.1 dev eth0 onlink metric 9000
		ip route add default via 10.9.0.1 dev eth0 onlink metric 9001
		ip route add 10.0.1.0/24 dev eth0
		ip route add 10.0.2.0/23 dev eth0 table 52
		ip address add 10.0.4.1/32 dev lo`)
	creates(worker, "a", "10.0.5.0/24")
	creates(worker, "b", "10.0.6.0/24")
	shellIn(t, worker.host, "ip route add 10.0.0.0/8 dev eth0")
	creates(worker, "c", "172.16.0.0/24")
	shellIn(t, worker.host, "ip route del 10.0.0.0/8")

	if _, errs, code := worker.try("network", "create", "d", "--subnet", "10.9.0.0/24"); code != 0 || !strings.Contains(errs, "contains 10.9.0.1, this host's gateway") {
		t.Errorf("exit code %d, and the warnings are %q", code, errs)
	}
	worker.ctl("network", "rm", "d")
	reports := func() bool {
		text, _, _ := worker.try("doctor", "-o", "json")
		return strings.Contains(text, "subnet_hides_server")
	}
	boss.ctl("network", "create", "e", "--subnet", "10.0.0.0/24", "--internal")
	worker.ctl("network", "ls") // updates its replica
	if reports() {
		t.Error("doctor reports an internal network, for which the host has no route")
	}
	boss.ctl("network", "update", "e", "--internal=false")
	settled(t, "doctor to report the other host's subnet", func() (bool, string) { return reports(), "it does not" })
}
