package names

import (
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/discovery/upstream"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A thousand queries are under way at once, and the resolver answers the first copy of each only after it was repeated.
func TestBurstWithSlowResolver(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	const queries = 1000
	file := filepath.Join(t.TempDir(), "resolv.conf")
	name(t, file, "127.0.0.2")
	resolver := linktest.UDP(t, netip.MustParseAddrPort("127.0.0.2:53"))
	raw, err := resolver.SyscallConn()
	linktest.Must(t, err, raw.Control(func(fd uintptr) {
		linktest.Must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20))
	}))
	go func() {
		for first, b := map[string]net.Addr{}, make([]byte, 512); ; {
			n, from, err := resolver.ReadFrom(b)
			if err != nil {
				return
			}
			if to := first[string(b[:n])]; to == nil {
				first[string(b[:n])] = from
			} else {
				b[2] |= 0x80 // a response
				_, _ = resolver.WriteTo(b[:n], to)
			}
		}
	}()
	f := NewForwarder(file, func(netip.Addr) bool { return false }, quiet())
	ask := func(i int) error {
		_, err := f.Forward(t.Context(), netip.MustParseAddr("10.42.0.2"), new(dns.Msg).SetQuestion(fmt.Sprint(i, ".example.com."), dns.TypeA), "udp")
		return err
	}
	var all errgroup.Group
	for i := range queries {
		all.Go(func() error { return ask(i) })
	}
	linktest.Must(t, all.Wait(), resolver.Close())
	if err := ask(0); err == nil || f.Refusals()["unanswered"] != 1 {
		t.Errorf("without the resolver: %v, and the counters are %v", err, f.Refusals())
	}
	if got, want := f.Upstreams(), (upstream.Counts{Queries: queries + 1, Late: queries, Unanswered: 1, Lost: 1}); len(got) != 1 || got[0].Total != want {
		t.Errorf("the resolver has the counts %+v, want %+v", got, want)
	}
}
