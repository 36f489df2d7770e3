//go:build stock

package compare

import (
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestKernelWireGuardRival(t *testing.T) {
	root(t)
	linktest.Need(t, "wg")
	checkRival(t, "wireguard")
}
