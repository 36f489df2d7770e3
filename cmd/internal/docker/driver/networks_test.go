package driver

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func TestAwaited(t *testing.T) {
	all := []*statev1.Network{
		{Name: "blue", Subnets: []string{"10.42.0.0/24"}},
		{Name: "theirs", Subnets: []string{"10.50.0.0/24"}, Docker: &statev1.DockerNetwork{Swarm: "other"}},
		{Name: "removed", Subnets: []string{"10.50.1.0/24", "fd00:50::/64"}, Docker: &statev1.DockerNetwork{Swarm: "own"}},
	}
	for name, x := range map[string]struct {
		subnet string
		waited time.Duration
		want   string
	}{
		"the old task is slow":        {"10.50.1.0/24", time.Hour, "removed"},
		"a wider subnet":              {"10.50.0.0/16", time.Hour, "removed"},
		"only IPv6 is the same":       {"fd00:50::/64", time.Hour, "removed"},
		"another Swarm may have gone": {"10.50.0.0/24", time.Second, "theirs"},
		"another Swarm stays":         {"10.50.0.0/24", time.Minute, ""},
		"a network of overlayctl":     {"10.42.0.0/24", 0, ""},
	} {
		if got := awaited(all, convert.Prefixes([]string{x.subnet}), "own", x.waited).GetName(); got != x.want {
			t.Errorf("%s: it waits for %q, want %q", name, got, x.want)
		}
	}
}
