//go:build linux

package nft

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Flush returns although the kernel sends fewer answers than there were messages.
func TestMissingAnswers(t *testing.T) {
	linktest.Enter(t)
	conn, err := open(time.Second, nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetReadBuffer(1), c.SetOption(netlink.NoENOBUFS, true))
	}))
	linktest.Must(t, err)
	for i := range 100 {
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: fmt.Sprint("t", i)})
	}
	if err := conn.Flush(); !errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, unix.ENOBUFS) {
		t.Errorf("got %v, want the deadline", err)
	}
}

func TestDeleteTable(t *testing.T) {
	linktest.Enter(t)
	conn, err := Open()
	linktest.Must(t, err)
	for _, name := range []string{"ours", "theirs"} {
		conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
	}
	linktest.Must(t, conn.Flush(), DeleteTable("ours"), DeleteTable("ours"))
	if tables, err := conn.ListTables(); err != nil || len(tables) != 1 || tables[0].Name != "theirs" {
		t.Errorf("left: %v, %v", tables, err)
	}
}
