package load

import (
	"net/netip"
	"os"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/benchhost"
	"github.com/overlayd/overlayd/vtep/link"
)

func TestServerNeedsToken(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	at := netip.MustParseAddrPort("127.0.0.1:7800")
	ns, err := benchhost.NewNamespace()
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	if err := ns.Do(func() error { return link.SetUp("lo") }); err != nil {
		t.Fatal(err)
	}
	s, err := Listen(ns, at, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	l := &overlaydv1.BenchLoad{Kind: overlaydv1.BenchLoad_KIND_UDP, Size: 125, Rate: 1e6, Duration: durationpb.New(200 * time.Millisecond)}
	if _, err := (Client{ns, at, 2}).Run(t.Context(), l); err == nil {
		t.Error("the server took a wrong token")
	}
	if res, err := (Client{ns, at, 1}).Run(t.Context(), l); err != nil || res.Sent == 0 || res.Sent > 201 || res.Lost != 0 {
		t.Errorf("want at most 1,000 datagrams a second, and no loss: %v, %v", res, err)
	}
}
