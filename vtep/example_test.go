package vtep_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Join this host, 192.0.2.1, to a VXLAN network with one peer. The peer may be a VXLAN device of the kernel. This needs root.
func Example() {
	v, err := vtep.New(vtep.Config{Networks: []vtep.Network{{
		Name:      "blue",
		VNI:       42,
		Device:    "blue0",
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.42.0.1/24")},
		Peers:     []netip.Addr{netip.MustParseAddr("192.0.2.2")},
		Learning:  true,
	}}})
	if err != nil {
		log.Fatal(err)
	}
	defer v.Close()
	for _, n := range v.Networks() {
		fmt.Println(n.Device, "has MTU", n.MTU, "on", v.Status().Addresses)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := v.Run(ctx); err != nil { // it forwards until ctx ends
		log.Print(err)
		return
	}
	fmt.Println("stopped")
}

// An invalid configuration is refused before anything is created.
func ExampleConfigError() {
	_, err := vtep.New(vtep.Config{Networks: []vtep.Network{{Name: "blue", VNI: 1 << 24, Device: "blue0"}}})
	if invalid, ok := errors.AsType[*vtep.ConfigError](err); ok {
		fmt.Println(invalid.Field)
	}
	// Output: networks[0].vni
}

// TestExample runs Example in a process that has a network namespace of its own.
func TestExample(t *testing.T) {
	const inside = "OVERLAYD_TEST_EXAMPLE"
	if os.Getenv(inside) != "" {
		uplink := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0", MTU: 1500}, PeerName: "far"}
		address, err := netlink.ParseAddr("192.0.2.1/24")
		linktest.Must(t, err, netlink.LinkAdd(uplink), netlink.AddrAdd(uplink, address), netlink.LinkSetUp(uplink))
		linktest.Must(t, netlink.LinkSetUp(linktest.Device(t, "far")))
		Example()
		return
	}
	linktest.Root(t)
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestExample$")
	child.Env, child.SysProcAttr = append(os.Environ(), inside+"=1"), &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	var logged strings.Builder
	child.Stderr = &logged
	const want = "blue0 has MTU 1450 on [192.0.2.1]\nstopped\n"
	if out, err := child.Output(); err != nil || !strings.HasPrefix(string(out), want) {
		t.Errorf("%v: got %q, want %q\n%s", err, out, want, &logged)
	}
}
