package revert

import (
	"fmt"
	"time"
)

const (
	// maxStep is the largest wall clock step that is tolerated. A leap second stays below it, and NTP slewing moves
	// both clocks alike.
	maxStep = 2 * time.Second
	// maxGap is the longest tolerated time between two checks. Some hypervisors advance both clocks when they resume a
	// machine.
	maxGap = 10 * time.Second
)

// Clock detects jumps of time between checks that come about once a second. The zero Clock has seen no check.
type Clock struct{ last time.Time }

// Check returns a description of the jump since the last check, or "" if there was none. now comes from time.Now.
func (c *Clock) Check(now time.Time) string {
	last := c.last
	c.last = now
	if last.IsZero() {
		return ""
	}
	elapsed := now.Sub(last)
	if step := now.Round(0).Sub(last.Round(0)) - elapsed; step.Abs() > maxStep {
		return fmt.Sprintf("the wall clock jumped by %v", step.Round(time.Second))
	}
	if elapsed > maxGap {
		return fmt.Sprintf("the process was paused for %v", elapsed.Round(time.Second))
	}
	return ""
}
