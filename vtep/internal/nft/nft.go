package nft

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Timeout limits the use of one netlink socket. The largest transactions take some seconds.
const Timeout = time.Minute

// Open is nftables.New with a deadline. Flush awaits one answer for each message, but the kernel sends only one if it refuses a
// batch as a whole. A lasting connection has one deadline for all its requests.
func Open(options ...nftables.ConnOption) (*nftables.Conn, error) { return open(Timeout, options...) }

func open(timeout time.Duration, options ...nftables.ConnOption) (*nftables.Conn, error) {
	return nftables.New(append(options, nftables.WithSockOptions(func(c *netlink.Conn) error {
		return c.SetDeadline(time.Now().Add(timeout))
	}))...)
}

// DeleteTable removes a table of the family inet, if there is one. In a kernel without nftables, the error wraps EOPNOTSUPP or
// EPROTONOSUPPORT.
func DeleteTable(name string) error {
	conn, err := Open()
	if err != nil {
		return err
	}
	// Unlike a batch, a list fails at once without nf_tables.
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if errors.Is(err, unix.EINVAL) { // nfnetlink has no such subsystem
		return fmt.Errorf("%w: %w", unix.EOPNOTSUPP, err)
	}
	if err != nil || !slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == name }) {
		return err
	}
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: name}
	conn.AddTable(t) // in case somebody else has just removed it
	conn.DelTable(t)
	return conn.Flush()
}
