package peers

import (
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

func TestOnlyTheOutsideAddressIsSavedThroughNAT(t *testing.T) {
	log, file := slog.New(slog.DiscardHandler), filepath.Join(t.TempDir(), "paths.json")
	direct, relayed, outside := addr.Placeholder(1), addr.Placeholder(2), netip.MustParseAddrPort("192.0.2.1:4789")
	saved := provenPaths{
		direct:  {Remote: outside.Addr(), MTU: 1500, Outside: outside, fleeting: true},
		relayed: {Remote: outside.Addr(), MTU: 1500, fleeting: true},
	}.stored()
	saved.save(file, health.New(log))
	// Without a size, release 0.6.0 skips the entry.
	if got, want := loadPaths(file, log).stored(), (provenPaths{direct: {Outside: outside}}); !maps.Equal(got, want) || !maps.Equal(saved, want) {
		t.Errorf("saved %v, and loaded %v, want %v", saved, got, want)
	}
}
