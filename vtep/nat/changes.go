package nat

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// changesBuffer is how many bytes of notifications wait in the kernel. Beyond that the table has to be read.
	changesBuffer = 4 << 20
	// tableAttribute names the table in a notification of a table, chain, rule, set, element or counter.
	tableAttribute = 1
)

// changes counts the transactions of nftables that change the table. The kernel queues the notifications of a transaction
// before the program that made it gets its answer, so the count is never behind.
type changes struct {
	fd      int
	buf     []byte
	count   uint64
	counted bool // the transaction whose notifications are being read
}

// followChanges starts to count, in the network namespace of the calling thread.
func followChanges() (*changes, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err == nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, changesBuffer) // a smaller one overflows sooner
		if err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.NFNLGRP_NFTABLES - 1)}); err != nil {
			unix.Close(fd)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("subscribing to the changes of nftables: %w", err)
	}
	return &changes{fd: fd, buf: make([]byte, 2*os.Getpagesize())}, nil
}

func (c *changes) close() error { return unix.Close(c.fd) }

// generation returns a number that goes up by one with each transaction that changes the table, and by more if notifications
// are lost.
func (c *changes) generation() uint64 {
	for {
		n, _, err := unix.Recvfrom(c.fd, c.buf, unix.MSG_TRUNC)
		switch {
		case errors.Is(err, unix.EAGAIN):
			return c.count
		case err == nil && n <= len(c.buf):
			c.note(c.buf[:n])
		case err == nil, errors.Is(err, unix.ENOBUFS):
			c.lost()
		default:
			c.lost()
			return c.count
		}
	}
}

func (c *changes) lost() { c.count, c.counted = c.count+2, false }

// note reads a datagram of notifications.
func (c *changes) note(datagram []byte) {
	messages, err := syscall.ParseNetlinkMessage(datagram)
	if err != nil {
		c.lost()
	}
	for _, m := range messages {
		if m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN { // the end of a transaction
			c.counted = false
		} else if !c.counted && namesTable(m.Data) {
			c.count, c.counted = c.count+1, true
		}
	}
}

// namesTable reports whether a notification may concern the table.
func namesTable(data []byte) bool {
	d, err := netlink.NewAttributeDecoder(data[min(len(data), nfgenmsgLen):])
	for err == nil && d.Next() {
		if d.Type() == tableAttribute {
			return text(d.Bytes()) == tableName
		}
	}
	return true
}
