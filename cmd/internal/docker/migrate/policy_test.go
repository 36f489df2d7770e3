package migrate

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestPlanNamesPoliciesThatEnd(t *testing.T) {
	m := newModel(t)
	m.addService("shop_db", "edge shop_default", containerSpec(`"Labels":{"overlayd.policy.ingress":"api:80"}`))
	m.addService("shop_cache", "shop_default")
	m.addService("shop_web", "shop_default")
	check := func(when string, o Options, want ...string) {
		t.Helper()
		var got []string
		for _, w := range plan(m.snapshot, o).Warnings {
			if strings.Contains(w, "polic") {
				got = append(got, w)
			}
		}
		if len(got) != len(want) {
			t.Fatalf("%s: %q, want %q", when, got, want)
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("%s: %q, want %q", when, got[i], want[i])
			}
		}
	}
	check("all networks", forward)
	partial := Options{Networks: []string{"shop_default"}}
	check("one of two networks", partial, "label overlayd.policy.ingress does not protect shop_db on Docker's network edge.")

	m.finish(forward)
	m.cluster.policies = []*overlaydv1.Policy{
		{Network: "shop-default-overlayd", Name: "cache", Source: "file", Select: "cache", Selected: 2, Isolates: []string{"ingress"}},
	}
	partial.Rollback = true
	check("a rollback", partial,
		"does not protect shop_db on Docker's network shop_default.",
		"policy cache of network shop-default-overlayd does not protect shop_cache on Docker's network shop_default.",
		"Each network policy of shop_default-overlayd ends with that network: cache.")
}
