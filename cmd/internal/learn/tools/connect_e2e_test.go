//go:build e2e

package tools

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestConnectCountsRepeatedSYNs(t *testing.T) {
	linktest.Need(t, "nft")
	if !linktest.Alone(t) {
		return
	}
	listen(t)
	// Port 5001 loses its first SYN. The second run also proves that the first has left its ports free.
	linktest.NFT(t, `table ip loss { chain input { type filter hook input priority 0; tcp sport 5001 tcp flags syn quota until 100 bytes drop; }; }`)
	for _, want := range []string{"repeated SYNs: 1\n", "repeated SYNs: 0\n"} {
		out, err := connect(t.Context(), "-n", "3", "--source-port", "5000", "--timeout", "1m", testServer)
		if err != nil || !strings.HasPrefix(out, "3 of 3 opened") || !strings.HasSuffix(out, want) {
			t.Errorf("got %q, %v; want 3 connections and %q", out, err, want)
		}
	}
}

func TestConnectReportsFailures(t *testing.T) {
	linktest.Need(t, "nft")
	if !linktest.Alone(t) {
		return
	}
	linktest.NFT(t, `table ip loss { chain input { type filter hook input priority 0; tcp dport 81 drop; }; }`)
	for want, args := range map[string][]string{
		"2 failed: connection refused": {"-n", "2", "--timeout", "1m", testServer},
		"2 failed: no answer in time":  {"-n", "2", "--timeout", "50ms", "127.0.0.1:81"},
	} {
		if out, err := connect(t.Context(), args...); out != "0 of 2 opened\n" || err == nil || err.Error() != want {
			t.Errorf("%v: got %q, %v; want %q", args, out, err, want)
		}
	}
}
