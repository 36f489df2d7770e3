package ui

import (
	"testing"

	"go.uber.org/goleak"
)

// TestCrowd shows 50 hosts with 1,000 containers, whose names and texts are markup. It is used by keyboard.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
