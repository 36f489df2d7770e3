package rtnl

import (
	"golang.org/x/sys/unix"
)

// Changes tells a poller whether a device, address, route or namespace ID has changed. It covers the network namespace in which it was
// opened, and all that have an ID there.
type Changes struct {
	fd int // -1 = there are no notifications
}

// OpenChanges subscribes to the notifications. If the kernel refuses, such as without CAP_NET_BROADCAST, Take always reports a change.
func OpenChanges() *Changes {
	const groups = unix.RTMGRP_LINK | 1<<(unix.RTNLGRP_NSID-1) |
		unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_IFADDR | unix.RTMGRP_IPV6_ROUTE
	// The socket stays out of the runtime's poller, so that a notification wakes no thread.
	fd, err := Subscription{Protocol: unix.NETLINK_ROUTE, Groups: groups, AllNamespaces: true}.open()
	if err != nil {
		return &Changes{fd: -1}
	}
	c := &Changes{fd: fd}
	err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0) // the minimum: one notification is enough
	if err != nil {
		c.Close()
	}
	return c
}

// Take reports whether anything may have changed since the last call.
func (c *Changes) Take() bool {
	if c.fd < 0 {
		return true
	}
	const maxReads = 64 // more than the socket holds; constant changes must not keep the caller here
	var discard [1]byte
	for reads := range maxReads {
		if _, err := unix.Read(c.fd, discard[:]); err == unix.EAGAIN {
			return reads > 0
		}
	}
	return true
}

// Close ends the subscription.
func (c *Changes) Close() {
	if c.fd >= 0 {
		unix.Close(c.fd)
		c.fd = -1
	}
}
