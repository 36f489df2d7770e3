//go:build e2e

package directory

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Under systemd, a query that comes between two processes waits for the second. After a stop the redirect is gone.
func TestFrontOutlastsRestart(t *testing.T) {
	linktest.Enter(t)
	linktest.Must(t, link.SetUp("lo"))
	systemd := fdstoretest.New(t)
	start := func() (*front, *fdstore.Store) {
		store := systemd.Start(16)
		f := &front{slot: store.Slot("front")}
		linktest.Must(t, f.open())
		return f, store
	}
	first, store := start()
	store.Restart()
	first.Close(false)
	client, err := net.Dial("udp", embedded.String())
	linktest.Must(t, err)
	defer client.Close()
	fmt.Fprint(client, "query")

	second, _ := start()
	linktest.Must(t, second.udp.SetDeadline(time.Now().Add(10*time.Second)))
	_, _, err = second.udp.ReadFrom(make([]byte, 16))
	linktest.Must(t, err)
	second.Close(false)
	linktest.Await(t, "the table to go", func() bool {
		return len(systemd.Names()) == 0 && !strings.Contains(linktest.NFT(t, "list tables"), frontTable)
	})
}
