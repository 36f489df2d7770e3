package testbed

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/programtest"
)

// programsOf builds the current overlayd and overlayctl.
func programsOf(t *testing.T) Options {
	t.Helper()
	daemon, err := programtest.Path("overlayd")
	ctl, ctlErr := programtest.Path("overlayctl")
	if err := errors.Join(err, ctlErr); err != nil {
		t.Fatal(err)
	}
	return Options{Overlayd: daemon, Overlayctl: ctl}
}

// TestOverlayctlEnds checks that cancelling the context kills a hung overlayctl.
func TestOverlayctlEnds(t *testing.T) {
	o := standIn(t, "silent")
	l := up(t, kernelScenario(t, nil), Options{})
	l.state.Overlayctl = o.Overlayd
	ctx, cancel := context.WithTimeout(within(t), 200*time.Millisecond)
	defer cancel()
	if _, err := l.Host("h1").Overlayctl(ctx, "join", "--token", "secret"); !errors.Is(err, context.DeadlineExceeded) || strings.Contains(err.Error(), "secret") {
		t.Errorf("got %v", err)
	}
}
