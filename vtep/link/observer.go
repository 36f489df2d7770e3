//go:build linux

package link

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// Observer reports changes in the network namespaces of containers. It listens with NETLINK_LISTEN_ALL_NSID in its own
// namespace, where each observed namespace has an nsid. A socket inside a container's namespace would keep that
// namespace alive.
type Observer struct {
	*Watching
	at *Namespace

	mu      sync.Mutex
	numbers map[int]uint64 // namespace IDs by nsid
}

// Observe starts an observer of the namespaces that Add names. It calls changed with the ID of a namespace soon after
// a device, an address or a route changes there, and with 0 when it may have missed a change. It needs
// CAP_NET_BROADCAST.
func Observe(log *slog.Logger, changed func(ns uint64)) (*Observer, error) {
	at, err := newNamespace()
	if err != nil {
		return nil, fmt.Errorf("observe containers: %w", err)
	}
	var all *nsidSocket
	if err := at.Do(func() (err error) { all, err = subscribeAllNSIDs(containerGroups); return err }); err != nil {
		return nil, fmt.Errorf("observe containers: %w", errors.Join(err, at.Close()))
	}
	ctx, cancel := context.WithCancel(context.Background())
	o := &Observer{Watching: &Watching{end: cancel}, at: at, numbers: map[int]uint64{}}
	notify := func() {
		o.mu.Lock()
		id := o.numbers[all.from]
		o.mu.Unlock()
		changed(id)
	}
	o.follow(ctx, all, func([]byte) bool { return all.from >= 0 }, notify, log)
	return o, nil
}

// Add observes a namespace for as long as that exists.
func (o *Observer) Add(c *Namespace) error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	number := -1
	err := o.at.Do(func() (err error) {
		number, err = netlink.GetNetNsIdByFd(c.fd)
		if err != nil || number >= 0 {
			return err
		}
		const any = -1
		if err := netlink.SetNetNsIdByFd(c.fd, any); err != nil && !errors.Is(err, unix.EEXIST) {
			return err
		}
		number, err = netlink.GetNetNsIdByFd(c.fd)
		return err
	})
	if err != nil || number < 0 {
		return fmt.Errorf("observe %s: assign an nsid: %w", c.path, errors.Join(err, os.ErrInvalid))
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.numbers[number] = c.id // the nsid may be reused from a deleted namespace
	return nil
}

// Close stops the observer.
func (o *Observer) Close() error {
	o.Watching.Close()
	return o.at.Close()
}

// WatchLinked calls changed soon after a device, an address, a route or a static FDB entry changes, and when it may have missed a
// change. It covers the caller's namespace and all to which a device of that has led. It needs CAP_NET_BROADCAST.
func WatchLinked(log *slog.Logger, changed func()) (*Watching, error) {
	all, err := subscribeAllNSIDs(insideGroups)
	if err != nil {
		return nil, fmt.Errorf("watch the namespaces of containers: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &Watching{end: cancel}
	w.follow(ctx, all, func(m []byte) bool {
		const family, state = unix.SizeofNlMsghdr, unix.SizeofNlMsghdr + 8 // in struct ndmsg
		if len(m) < state+2 {
			return true
		}
		kind := binary.NativeEndian.Uint16(m[4:])
		neighbor := kind == unix.RTM_NEWNEIGH || kind == unix.RTM_DELNEIGH || kind == unix.RTM_GETNEIGH
		return !neighbor || m[family] == unix.AF_BRIDGE && binary.NativeEndian.Uint16(m[state:])&unix.NUD_PERMANENT != 0
	}, changed, log)
	return w, nil
}

// nsidSocket reads netlink messages from other namespaces.
type nsidSocket struct {
	*os.File
	from int // nsid of the last message's origin; -1 = the socket's own namespace
	rest []byte
}

// subscribeAllNSIDs opens a socket for the notifications of all namespaces that have an nsid in the thread's namespace.
func subscribeAllNSIDs(groups uint32) (*nsidSocket, error) {
	f, err := rtnl.Subscribe(rtnl.Subscription{Protocol: unix.NETLINK_ROUTE, Groups: groups, AllNamespaces: true, RandomPort: true})
	if err != nil {
		return nil, err
	}
	return &nsidSocket{File: f, rest: make([]byte, unix.CmsgSpace(4))}, nil
}

// Read reads one message.
func (p *nsidSocket) Read(b []byte) (n int, err error) {
	p.from = -1
	raw, err := p.SyscallConn()
	if err != nil {
		return 0, err
	}
	more := 0
	rerr := raw.Read(func(fd uintptr) bool {
		n, more, _, _, err = unix.Recvmsg(int(fd), b, p.rest, unix.MSG_DONTWAIT)
		return !errors.Is(err, unix.EAGAIN)
	})
	err = errors.Join(rerr, err)
	if err != nil {
		return 0, err
	}
	all, err := unix.ParseSocketControlMessage(p.rest[:more])
	for _, m := range all {
		if m.Header.Level == unix.SOL_NETLINK && m.Header.Type == unix.NETLINK_LISTEN_ALL_NSID && len(m.Data) >= 4 {
			p.from = int(int32(binary.NativeEndian.Uint32(m.Data)))
		}
	}
	return n, nil
}
