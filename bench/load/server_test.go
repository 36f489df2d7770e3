package load

import (
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/vtep/link"
)

// loopbackServer starts a Server with the token 1 in a namespace of its own.
func loopbackServer(t *testing.T) (Namespace, netip.AddrPort) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	at := netip.MustParseAddrPort("127.0.0.1:7800")
	ns, err := benchhost.NewNamespace()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ns.Close() })
	if err := ns.Do(func() error { return link.SetUp("lo") }); err != nil {
		t.Fatal(err)
	}
	s, err := Listen(ns, at, 1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return ns, at
}

func TestLoadedRoundTrips(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	t.Cleanup(func() { // after the Server has closed
		if now := runtime.GOMAXPROCS(0); now != before {
			t.Errorf("GOMAXPROCS was %d and is %d", before, now)
		}
	})
	ns, at := loopbackServer(t)
	l := &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_LOADED_ROUND_TRIP, Flows: 1, Rate: 1e7, Duration: durationpb.New(time.Second)}
	if res, err := (Client{ns, at, 1}).Run(t.Context(), l); err != nil || res.Sent == 0 || len(res.RoundTrips) == 0 {
		t.Errorf("want bulk segments and round trips: %v, %v", res, err)
	}
	l.CongestionControl = "nonesuch"
	if _, err := (Client{ns, at, 1}).Run(t.Context(), l); err == nil || !strings.Contains(err.Error(), "nonesuch") {
		t.Errorf("the flow ignores its congestion control: %v", err)
	}
	if l.Flows = 0; Check(l) == nil {
		t.Error("a load without a flow passes")
	}
}

func TestServerNeedsToken(t *testing.T) {
	ns, at := loopbackServer(t)
	l := &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_UDP, Size: 125, Rate: 1e6, Duration: durationpb.New(200 * time.Millisecond)}
	if _, err := (Client{ns, at, 2}).Run(t.Context(), l); err == nil {
		t.Error("the server took a wrong token")
	}
	if res, err := (Client{ns, at, 1}).Run(t.Context(), l); err != nil || res.Sent == 0 || res.Sent > 201 || res.Lost != 0 {
		t.Errorf("want at most 1,000 datagrams a second, and no loss: %v, %v", res, err)
	}
}
