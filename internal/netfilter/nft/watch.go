package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// watchBuffer is how many bytes of notifications may wait in the kernel. An overflow counts as a change.
const watchBuffer = 4 << 20

// Watcher notices changes of some tables. The kernel queues the notifications of a transaction before it answers the
// program that made it, so a Watcher is never behind.
type Watcher struct {
	watched func(table string) bool
	changed func()
	file    *os.File
	raw     syscall.RawConn
	reader  sync.WaitGroup

	mu    sync.Mutex
	dirty bool
}

// Watch calls changed soon after a table of that name has changed, or may have. changed must not block.
func Watch(table string, changed func()) (*Watcher, error) { return watch(named(table), changed, 0) }

// WatchTables is Watch for all tables that watched selects by name.
func WatchTables(watched func(table string) bool, changed func()) (*Watcher, error) {
	return watch(watched, changed, 0)
}

func named(name string) func(string) bool { return func(table string) bool { return table == name } }

// Watch makes t ignore transactions on other tables, which a busy host has all the time. changed, which may be nil, is
// called when another socket has changed the table. It must not block or use t. Call Watch first, and only once.
func (t *Table) Watch(changed func()) (err error) {
	var own unix.Sockaddr
	if closed := t.conn.raw.Control(func(fd uintptr) { own, err = unix.Getsockname(int(fd)) }); closed != nil || err != nil {
		return errors.Join(closed, err)
	}
	t.watcher, err = watch(named(t.id.Name), changed, own.(*unix.SockaddrNetlink).Pid)
	return err
}

// watch subscribes to all transactions but those of the socket with the netlink port own.
func watch(watched func(string) bool, changed func(), own uint32) (*Watcher, error) {
	// The kernel drops the ignored notifications, so they wake nobody and cannot fill the buffer.
	const portOffset = 12 // of nlmsg_pid, which BPF loads as big-endian
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: portOffset},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(binary.NativeEndian.AppendUint32(nil, own)), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32},
	}
	file, err := rtnl.Subscribe(rtnl.Subscription{
		Protocol: unix.NETLINK_NETFILTER,
		Groups:   1 << (unix.NFNLGRP_NFTABLES - 1),
		Buffer:   watchBuffer,
		Filter:   filter,
	})
	if err != nil {
		return nil, fmt.Errorf("watching nftables: %w", errors.Unwrap(err))
	}
	w := &Watcher{watched: watched, changed: changed, file: file}
	w.raw, err = file.SyscallConn()
	if err != nil {
		w.file.Close()
		return nil, fmt.Errorf("watching nftables: %w", err)
	}
	if changed != nil {
		w.reader.Go(func() { _ = w.raw.Read(func(fd uintptr) bool { w.drain(fd); return false }) }) // until Close
	}
	return w, nil
}

// Close ends the watch. changed is not called after it returns.
func (w *Watcher) Close() {
	w.file.Close()
	w.reader.Wait()
}

func (w *Watcher) drain(fd uintptr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	touched := false
	lost := receive(fd, func(h syscall.NlMsghdr, a Attrs) {
		touched = touched || h.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN && w.watched(a.Get(tableAttribute).Text())
	})
	if touched || lost != nil {
		w.dirty = true
		if w.changed != nil {
			w.changed()
		}
	}
}

// take reports whether the table has changed since the last call.
func (w *Watcher) take() bool {
	closed := w.raw.Control(w.drain)
	w.mu.Lock()
	defer w.mu.Unlock()
	was := w.dirty
	w.dirty = false
	return was || closed != nil
}
