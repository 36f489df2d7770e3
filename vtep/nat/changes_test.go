//go:build linux

package nat

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A Keeper reads its table after somebody else has changed it, or may have, and not after changes of other tables.
func TestKeeperReadsOnlyAfterChanges(t *testing.T) {
	w := newWorld(t)
	linktest.In(t, w.host, func() {
		var k Keeper
		defer k.Close()
		apply := func(after string, wantRead, wantChanged bool) {
			t.Helper()
			known := k.known
			changed, err := k.Apply(w.networks)
			linktest.Must(t, err)
			if read := k.known != known; read != wantRead || changed != wantChanged {
				t.Errorf("after %s: read %v, changed %v; want %v, %v", after, read, changed, wantRead, wantChanged)
			}
		}
		apply("nothing", true, true)
		apply("its own write", false, false)
		linktest.NFT(t, "table inet other { chain c { counter; }; }")
		apply("a change of another table", false, false)
		linktest.NFT(t, "add chain inet other d; flush chain inet overlayd-nat ovh_0_to")
		apply("a change of both tables", true, true)
		w.networks[1].Containers[0] = w.networks[1].Containers[0].Next() // in the caller's memory
		apply("a change of a network", true, true)

		linktest.Must(t, unix.SetsockoptInt(k.changes.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0))
		linktest.NFT(t, strings.Repeat("add rule inet other c counter\n", 200)+"flush chain inet overlayd-nat ovh_0_to")
		apply("lost notifications", true, true)
	})
}
