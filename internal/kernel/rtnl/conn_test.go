//test:norace

package rtnl

import (
	"errors"
	"fmt"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func linkRequest(index int32, flags int) *nl.NetlinkRequest {
	req := nl.NewNetlinkRequest(unix.RTM_GETLINK, flags)
	req.AddData(&nl.IfInfomsg{IfInfomsg: unix.IfInfomsg{Index: index}})
	return req
}

func TestSeriesOfQueries(t *testing.T) {
	linktest.Enter(t)
	for i := range 30 { // their dump takes several datagrams
		attrs := netlink.LinkAttrs{Name: fmt.Sprint("a", i)}
		linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: fmt.Sprint("b", i)}))
	}
	want, err := netlink.LinkList()
	linktest.Must(t, err)
	var c Conn
	defer c.Close()
	if _, err := c.Get(linkRequest(9999, 0)); !errors.Is(err, unix.ENODEV) {
		t.Errorf("a missing device gives %v", err)
	}
	listed := 0
	linktest.Must(t, c.Each(linkRequest(0, unix.NLM_F_DUMP), func([]byte) { listed++ }))
	if listed != len(want) {
		t.Errorf("the dump has %d devices, want %d", listed, len(want))
	}
	for _, l := range want {
		index := int32(l.Attrs().Index)
		answer, err := c.Get(linkRequest(index, 0))
		linktest.Must(t, err)
		if got := nl.DeserializeIfInfomsg(answer).Index; got != index {
			t.Errorf("the answer for device %d is about %d", index, got)
		}
	}
}

func TestInterruptedDump(t *testing.T) {
	linktest.Enter(t)
	added := 0
	add := func() {
		added++
		linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprint("a", added)}, PeerName: fmt.Sprint("b", added)}))
	}
	const pairs = 50 // more than fit into the datagrams that the kernel prepares ahead
	for range pairs {
		add()
	}
	var c Conn
	defer c.Close()
	err := c.Each(linkRequest(0, unix.NLM_F_DUMP), func([]byte) {
		if added == pairs {
			add()
		}
	})
	if !errors.Is(err, netlink.ErrDumpInterrupted) {
		t.Errorf("a new device during the dump gives %v", err)
	}
	messages, err := c.Dump(unix.RTM_GETLINK, make([]byte, unix.SizeofIfInfomsg))
	if want := len(linktest.Devices(t)); err != nil || len(messages) != want {
		t.Errorf("the next dump has %d devices and error %v, want %d", len(messages), err, want)
	}
}
