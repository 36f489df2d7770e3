package scan

import (
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// TestNameStarted has runs that are over, so their MAC addresses say nothing.
func TestNameStarted(t *testing.T) {
	listed := facts.Containers{
		{Name: "app", Hostname: "0123456789ab", Restarts: 3},
		{Name: "job", Hostname: "job-host"},
		{Name: "web-1", Hostname: "web"},
		{Name: "web-2", Hostname: "web"},
	}
	runs := []struct{ file, seenAs, address, want string }{
		{"a", "0123456789ab", "10.0.0.2/24", "app"},
		{"b", "b", "10.0.0.2/24", "app"}, // it ended before its process was seen
		{"c", "job-host", "10.0.0.3/24", "job"},
		{"d", "d", "10.0.0.3/24", "d"},     // job does not restart, so another container had its address
		{"e", "web", "10.0.0.4/24", "web"}, // two containers have that host name
	}
	folder := t.TempDir()
	var started []*facts.Namespace
	for i, r := range runs {
		started = append(started, &facts.Namespace{
			Inode: uint64(i + 1), Path: folder + "/" + r.file, Role: facts.Container, Name: r.seenAs,
			Links: []facts.Link{{Addresses: []netip.Prefix{netip.MustParsePrefix(r.address)}}},
		})
	}
	nameStarted(listed, started)
	for i, r := range runs {
		if started[i].Name != r.want {
			t.Errorf("run %s is named %q, want %q", r.file, started[i].Name, r.want)
		}
	}
}
