//go:build e2e

package vtep

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Flushed rules and disabled forwarding are restored. Removing the last gateway interface removes the rules.
func TestRulesOfHost(t *testing.T) {
	c := newOpenCluster(t)
	rules := func() (text string) {
		c.on(t, 0)(func() { text = linktest.NFT(t, "list tables") })
		return text
	}
	has := func() bool { return strings.Contains(rules(), "table inet overlayd-nat") }
	if !has() {
		t.Fatalf("no table: %s", rules())
	}
	routing := []string{"net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"}
	c.on(t, 0)(func() {
		for _, name := range routing {
			linktest.Setting(t, name, "0")
		}
		linktest.NFT(t, "flush ruleset")
	})
	linktest.Await(t, "table again", has)
	c.on(t, 0)(func() {
		for _, name := range routing {
			linktest.Await(t, name, func() bool {
				got, err := os.ReadFile("/proc/sys/" + name)
				return err == nil && string(got) == "2\n"
			})
		}
	})
	h := c.hosts[0]
	h.must(request{Op: "detach", Name: "blue", ID: hostPort(0).ID})
	if has() {
		t.Errorf("the table outlives the host's port: %s", rules())
	}
	c.on(t, 0)(func() {
		if slices.ContainsFunc(linktest.Devices(t), func(d string) bool { return strings.HasPrefix(d, "ovh-") }) {
			t.Error("the device is left")
		}
	})
}
