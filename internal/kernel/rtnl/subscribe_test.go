package rtnl

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func addBridge(t *testing.T) {
	linktest.Must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}))
}

func TestRandomPortLeavesProcessID(t *testing.T) {
	linktest.Enter(t)
	s, err := Subscribe(Subscription{Protocol: unix.NETLINK_ROUTE, Groups: unix.RTMGRP_IPV4_IFADDR, RandomPort: true})
	linktest.Must(t, err)
	defer s.Close()
	address := &netlink.Addr{IPNet: netlink.NewIPNet(net.IP{192, 0, 2, 1})}
	linktest.Must(t, netlink.AddrAdd(linktest.Device(t, "lo"), address), s.SetReadDeadline(time.Now().Add(linktest.Patience)))
	messages, err := Receive(s, make([]byte, MaxDatagram))
	linktest.Must(t, err)
	if h := messages[0].Header; h.Type != unix.RTM_NEWADDR || int(h.Pid) != os.Getpid() {
		t.Errorf("the notification is %+v, want a new address from port %d", h, os.Getpid())
	}
}

func TestSubscriptionSelects(t *testing.T) {
	dropAll := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
	for name, c := range map[string]struct {
		Subscription
		elsewhere, want bool
	}{
		"its group":         {Subscription{Groups: unix.RTMGRP_LINK}, false, true},
		"another group":     {Subscription{Groups: unix.RTMGRP_IPV4_RULE}, false, false},
		"filtered":          {Subscription{Groups: unix.RTMGRP_LINK, Filter: dropAll}, false, false},
		"another namespace": {Subscription{Groups: unix.RTMGRP_LINK}, true, false},
		"all namespaces":    {Subscription{Groups: unix.RTMGRP_LINK, AllNamespaces: true}, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			linktest.Lock(t)
			other := linktest.New(t)
			linktest.New(t)
			fd, err := c.open()
			linktest.Must(t, err, netlink.SetNetNsIdByFd(int(other), 1))
			changes := Changes{fd: fd}
			defer changes.Close()
			if c.elsewhere {
				linktest.Must(t, netns.Set(other))
			}
			addBridge(t) // the kernel queues the notification before it answers
			if got := changes.Take(); got != c.want {
				t.Errorf("notified: %v, want %v", got, c.want)
			}
		})
	}
}
