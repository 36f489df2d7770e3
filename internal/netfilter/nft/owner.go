//go:build linux

package nft

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Own creates the table so that it belongs to the Table's socket. The kernel deletes it when the last descriptor of that
// socket is closed, and no other socket can change it. That needs Linux 5.12.
func (t *Table) Own() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	const owner = 2 // NFT_TABLE_F_OWNER
	data, err := netlink.MarshalAttributes([]netlink.Attribute{
		stringAttribute(tableAttribute, t.id.Name), {Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, owner)},
	})
	if err != nil {
		return err
	}
	batch := slices.Concat(
		message(unix.NFNL_MSG_BATCH_BEGIN, 0, 0, nil),
		message(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE, t.id.Family, data),
		message(unix.NFNL_MSG_BATCH_END, 0, 0, nil))
	closed := t.conn.raw.Control(func(fd uintptr) {
		_, err = unix.Write(int(fd), batch)
		if err == nil {
			err = receive(fd, func(syscall.NlMsghdr, Attrs) {})
		}
	})
	if err := cmp.Or(closed, err); err != nil {
		return fmt.Errorf("creating the table %s %s with the flag owner, which needs Linux 5.12: %w",
			FamilyName(t.id.Family), t.id.Name, err)
	}
	t.owned = true
	return nil
}

// SyscallConn returns the socket, so that another process can keep an owned table alive.
func (t *Table) SyscallConn() (syscall.RawConn, error) { return t.conn.raw, nil }

// Inherit makes t the owner of a table that another process has created with Own. socket is the descriptor that this process has
// got from it, and the caller closes it. Call Inherit before any other method.
func (t *Table) Inherit(socket int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The library accepts no socket of its caller, so the inherited one takes the place of its own. The runtime does not poll the
	// inherited socket. No read needs to wait, because the kernel queues its answers within the request's system call.
	err := unix.SetNonblock(socket, true)
	if err == nil {
		closed := t.conn.raw.Control(func(fd uintptr) { err = unix.Dup3(socket, int(fd), unix.O_CLOEXEC) })
		err = cmp.Or(closed, err)
	}
	if err != nil {
		return fmt.Errorf("taking over the table %s %s from the previous process: %w", FamilyName(t.id.Family), t.id.Name, err)
	}
	t.conn.discardAnswers() // the previous process may have died in a transaction
	t.owned = true
	return nil
}
