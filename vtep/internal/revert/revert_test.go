package revert

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

// stepped is now after a step of the wall clock alone. A time.Time with a monotonic reading keeps the seconds of the
// wall clock in its first word, from bit 30 on.
func stepped(t *testing.T, now time.Time, seconds int64) time.Time {
	t.Helper()
	then := now
	*(*uint64)(unsafe.Pointer(&then)) += uint64(seconds) << 30
	if then.Sub(now) != 0 || then.Unix()-now.Unix() != seconds {
		t.Fatal("the layout of time.Time has changed: rewrite this function")
	}
	return then
}

func TestClock(t *testing.T) {
	for _, c := range []struct {
		elapsed time.Duration
		step    int64
		want    string
	}{
		{time.Second, 0, ""},
		{5 * time.Second, 0, ""},
		{time.Second, -1, ""},
		{time.Second, 3, "the wall clock jumped by 3s"},
		{time.Second, -7200, "the wall clock jumped by -2h0m0s"},
		{time.Minute, 0, "the process was paused for 1m0s"},
	} {
		var clock Clock
		start := time.Now()
		now := stepped(t, start.Add(c.elapsed), c.step)
		if first, got, next := clock.Check(start), clock.Check(now), clock.Check(now.Add(time.Second)); first != "" || got != c.want || next != "" {
			t.Errorf("%+v: got %q, %q and %q", c, first, got, next)
		}
	}
}

// A pipe stands in for the kernel log, because no test can change the generation ID.
func TestWatchGeneration(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kmsg")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	log, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	if _, err := log.WriteString("6,411,5140900,-;eth0: link up\n5,412,5140951,-;random: crng reseeded due to virtual machine fork\n"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	changes := 0
	if err := WatchGeneration(ctx, path, func() { changes++; cancel() }); err != nil || changes != 1 {
		t.Errorf("%d changes, %v", changes, err)
	}
	if err := WatchGeneration(t.Context(), path+".missing", nil); err == nil {
		t.Error("a missing log is no error")
	}
}
