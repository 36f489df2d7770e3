//go:build linux

//test:norace

package sysctl

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestDeviceWithDot(t *testing.T) {
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0.7"}}))
	if devices, err := List("net/ipv4/conf"); err != nil || !slices.Contains(devices, "br0.7") {
		t.Errorf("the devices are %v, with error %v", devices, err)
	}
	const name = "net/ipv4/conf/br0.7/arp_ignore"
	linktest.Must(t, Write(name, "2"))
	if value, err := Read(name); err != nil || value != "2" || Get(name) != "2" || !Exists(name) {
		t.Errorf("Read gives %q and %v, Get %q, and Exists %v", value, err, Get(name), Exists(name))
	}
	linktest.Must(t, EnsureAll("br0.7",
		Setting{"net/missing/%s", "1"},
		Setting{"net/ipv4/conf/%s/arp_ignore", "8"},
		Setting{"net/ipv6/conf/%s/hop_limit", "9"}))
	file := File(name)
	defer file.Close()
	if text, hops := file.Read(), Int("net/ipv6/conf/br0.7/hop_limit"); text != "8\n" || hops != 9 {
		t.Errorf("arp_ignore is %q and hop_limit %d, want 8 and 9", text, hops)
	}
	if err := Ensure(name, "no number"); !errors.Is(err, unix.EINVAL) {
		t.Errorf("an invalid value gives %v", err)
	}
}

func TestMissing(t *testing.T) {
	linktest.Enter(t)
	const name = "net/ipv4/conf/missing/arp_ignore"
	if Exists(name) || Get(name) != "" {
		t.Error("the sysctl of a missing device exists")
	}
	if _, err := Read(name); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Read gives %v", err)
	}
	if err := Write(name, "1"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Write gives %v", err)
	}
	linktest.Must(t, Ensure(name, "1"))
}
