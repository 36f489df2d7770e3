//go:build soak

package compose

import "testing"

// TestProgramsOnBridge is the reference for TestPrograms. It runs no code of overlayd, so a change cannot break it.
//
//test:docker
func TestProgramsOnBridge(t *testing.T) {
	h := newBed(t).dockerHost()
	runPrograms(t, h, h, onBridge)
}
