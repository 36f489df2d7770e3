package pathmtu

import (
	"bytes"
	"log/slog"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// Datagrams go without a checksum only while the path carries them. A path that does not is used all the same.
func TestZeroChecksum(t *testing.T) {
	w, x, _, _, _ := two(t, 1, 1500, addrA6, addrB6, path{mtu: 1500, delay: 5 * time.Millisecond})
	var log bytes.Buffer
	sent, toDrop := 0, 0
	x.prober.engine.log = slog.New(slog.NewTextHandler(&log, nil))
	x.prober.engine.host.tryZero = true
	x.prober.cfg.SendZeroChecksum = func(local, remote netip.Addr, payload []byte) error {
		if sent++; toDrop > 0 {
			toDrop--
			return nil
		}
		return x.send(local, remote, payload)
	}
	becomes := func(want bool, within time.Duration) bool {
		_, ok := w.runUntil(within, func() bool { return x.told[addrB6].ZeroChecksum == want })
		return ok
	}
	if x.told[addrB6].ZeroChecksum || !becomes(true, 100*time.Millisecond) {
		t.Fatalf("at the start: %+v", x.history)
	}
	if w.run(time.Minute); sent != 1 {
		t.Errorf("%d probes on an idle path, want 1", sent)
	}
	x.stream[addrB6], toDrop = true, maxProbes-1
	if becomes(false, time.Minute) || sent > 35 {
		t.Errorf("after two losses and %d probes: %+v", sent, x.told[addrB6])
	}
	toDrop = math.MaxInt
	if !becomes(false, 3*time.Second) || becomes(true, time.Minute) || !x.settledAt(addrB6, 1500)() {
		t.Errorf("while they are dropped: %+v", x.told[addrB6])
	}
	if n := strings.Count(log.String(), "drops UDP without a checksum"); n != 1 {
		t.Errorf("%d warnings:\n%s", n, &log)
	}
	toDrop = 0
	if !becomes(true, 3*time.Second) {
		t.Error("they are not used again")
	}
}
