package vtep

import (
	"context"

	"github.com/overlayd/overlayd/vtep/internal/trace"
)

type (
	// CaptureConfig selects the packets to capture.
	CaptureConfig = trace.CaptureConfig
	// Captured is a packet that a station of this host has sent or received, or that was dropped here.
	Captured = trace.Captured
	// Captures is one batch of captured packets.
	Captures = trace.Captures
)

// ErrCaptures means that the limit of concurrent captures is reached.
var ErrCaptures = trace.ErrCaptures

// Capture passes packets to each until ctx ends or each returns an error. Networks and containers may change meanwhile.
// The error is the one from each, or wraps ErrCaptures if too many captures are running.
func (v *VTEP) Capture(ctx context.Context, cfg CaptureConfig, each func(Captures) error) error {
	return v.trace.Capture(ctx, cfg, each)
}
