//go:build linux && e2e

package nat

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A Keeper reads its table after somebody else has changed it, or may have, and not after changes of other tables.
func TestKeeperReadsOnlyAfterChanges(t *testing.T) {
	w := newWorld(t)
	linktest.In(t, w.host, func() {
		var k Keeper
		defer k.Close()
		apply := func(after string, wantRead, wantChanged bool) {
			t.Helper()
			changed, err := k.Apply(w.networks)
			linktest.Must(t, err)
			if read := k.Interrupted(); read != wantRead || changed != wantChanged {
				t.Errorf("after %s: read %v, changed %v; want %v, %v", after, read, changed, wantRead, wantChanged)
			}
		}
		apply("nothing", true, true)
		apply("its own write", false, false)
		linktest.NFT(t, "table inet other { chain c { counter; }; }")
		apply("a change of another table", false, false)
		linktest.NFT(t, "add chain inet other d; flush chain inet overlayd-nat ovh_0_to")
		apply("a change of both tables", true, true)
		w.networks[1].Containers[0] = w.networks[1].Containers[0].Next() // in the caller's memory
		apply("a change of a network", false, true)
	})
}

// A container that comes or goes changes its own DNAT rule and set elements, and nothing else.
func TestOnlyTheDifferenceIsWritten(t *testing.T) {
	linktest.Enter(t)
	host := inside(0, 1)
	with := func(stations ...int) []Network {
		n := Network{Device: DevicePrefix + "1", Host: host[:], Subnets: []netip.Prefix{netip.PrefixFrom(host[0], 24).Masked()}}
		for _, s := range stations {
			own := inside(0, s)
			n.Containers = append(n.Containers, own[:]...)
			n.Published = append(n.Published, Published{Port: uint16(8000 + s), To: own[:1], ToPort: 80})
		}
		return []Network{n}
	}
	var k Keeper
	defer k.Close()
	rules := func(networks []Network) map[string]bool { // each with its handle
		_, err := k.Apply(networks)
		linktest.Must(t, err)
		if changed, err := Apply(networks); changed || err != nil {
			t.Fatalf("another process finds other rules: %v", err)
		}
		text, err := exec.Command("nft", "--handle", "list", "ruleset").Output()
		linktest.Must(t, err)
		out := map[string]bool{}
		for line := range strings.Lines(string(text)) {
			if strings.Contains(line, "# handle") {
				out[line] = true
			}
		}
		return out
	}
	linktest.Need(t, "nft")
	before := rules(with(3, 5, 7))
	for _, step := range []struct {
		stations []int
		address  string
	}{{[]int{3, 4, 5, 7}, "10.42.0.4:"}, {[]int{3, 4, 7}, "10.42.0.5:"}, {[]int{2, 3, 4, 7}, "10.42.0.2:"}, {[]int{3, 4, 7}, "10.42.0.2:"}} {
		after := rules(with(step.stations...))
		var differ []string
		for _, all := range []map[string]bool{before, after} {
			for line := range all {
				if before[line] != after[line] {
					differ = append(differ, line)
				}
			}
		}
		if len(differ) != 1 || !strings.Contains(differ[0], step.address) {
			t.Errorf("with %v these rules differ: %q", step.stations, differ)
		}
		before = after
	}
}
