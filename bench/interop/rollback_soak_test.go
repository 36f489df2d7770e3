//go:build soak

package interop

import "testing"

// TestUpgradeOfFourthRelease is like TestUpgradeOfFifthRelease, at cluster version 5.
func TestUpgradeOfFourthRelease(t *testing.T) { upgradeAndGoBack(t, fourthRelease, (*member).replace) }
