//go:build linux

package linktest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/netname"
)

// Patience is the timeout for an expected event.
const Patience = 30 * time.Second

// Await polls with exponential backoff between these intervals.
const (
	shortRest = time.Millisecond
	longRest  = 20 * time.Millisecond
)

// Must fails the test if any error is not nil.
func Must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// Await polls a condition, and fails the test after Patience.
func Await(t testing.TB, what string, is func() bool) {
	t.Helper()
	end := time.Now().Add(Patience)
	for rest := shortRest; !is(); rest = min(2*rest, longRest) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %v waiting for %s", Patience, what)
		}
		time.Sleep(rest)
	}
}

// Lock locks the test to its thread, and restores the thread's network namespace on cleanup.
func Lock(t testing.TB) {
	t.Helper()
	runtime.LockOSThread()
	home, err := netns.Get()
	Must(t, err)
	t.Cleanup(func() {
		defer home.Close()
		// If that fails, the thread stays locked and exits with the test.
		if err := netns.Set(home); err == nil {
			runtime.UnlockOSThread()
		}
	})
}

// Enter moves the test to a new network namespace with its loopback device up. New runtime threads do not inherit it,
// because they are cloned from a thread in the original namespace.
func Enter(t testing.TB) {
	t.Helper()
	Lock(t)
	New(t)
}

// New is Enter for a test that is already locked to its thread. The namespace is anonymous and lasts until the test
// ends.
func New(t testing.TB) netns.NsHandle {
	t.Helper()
	ns, err := netns.New()
	if errors.Is(err, unix.EPERM) {
		Skip(t, "needs root: network namespaces")
	}
	Must(t, err)
	t.Cleanup(func() { ns.Close() })
	Must(t, netlink.LinkSetUp(Device(t, "lo")))
	return ns
}

// Named creates a network namespace with a unique name in /run/netns, and returns the name. The test must be locked to
// its thread, and stays in its current namespace.
func Named(t testing.TB, hint string) string {
	t.Helper()
	name := fmt.Sprintf("test-%08x-%s", rand.Uint32(), hint)
	err := netname.Make(name)
	if errors.Is(err, unix.EPERM) {
		Skip(t, "needs root: network namespaces")
	}
	Must(t, err)
	t.Cleanup(func() {
		Delete(t, name)
		Must(t, os.RemoveAll("/etc/netns/"+name)) // a daemon writes the resolv.conf of a container there
	})
	In(t, name, func() { Must(t, netlink.LinkSetUp(Device(t, "lo"))) })
	return name
}

// Delete removes a namespace's name, if it exists.
func Delete(t testing.TB, name string) {
	t.Helper()
	unlock, err := netname.Lock()
	Must(t, err)
	defer unlock()
	Must(t, netname.Clear(name))
}

// In calls f in the named namespace, and then restores the previous one.
func In(t testing.TB, name string, f func()) {
	t.Helper()
	Return(t, func() {
		ns, err := netns.GetFromName(name)
		Must(t, err)
		defer ns.Close()
		Must(t, netns.Set(ns))
		f()
	})
}

// Return calls f, which may switch namespaces, and then restores the previous one.
func Return(t testing.TB, f func()) {
	t.Helper()
	runtime.LockOSThread() // a subtest runs on its own goroutine, which the parent's Lock does not cover
	here, err := netns.Get()
	Must(t, err)
	defer func() {
		err := netns.Set(here)
		here.Close()
		if err != nil {
			t.Errorf("go back to the network namespace: %v", err)
			return // the locked thread exits with the test
		}
		runtime.UnlockOSThread()
	}()
	f()
}

// Device looks up a device in the current namespace.
func Device(t testing.TB, name string) netlink.Link {
	t.Helper()
	l, err := netlink.LinkByName(name)
	Must(t, err)
	return l
}

// Carrier waits until devices of the current namespace can send. The kernel activates a device's queue some time after its carrier
// comes, and drops frames without an error until then.
func Carrier(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		Await(t, "carrier on "+name, func() bool { return Device(t, name).Attrs().OperState == netlink.OperUp })
	}
}

// Devices returns the device names of the current namespace.
func Devices(t testing.TB) (names []string) {
	t.Helper()
	links, err := netlink.LinkList()
	for errors.Is(err, netlink.ErrDumpInterrupted) { // devices changed during the dump
		links, err = netlink.LinkList()
	}
	Must(t, err)
	for _, l := range links {
		names = append(names, l.Attrs().Name)
	}
	return names
}

// Setting sets a sysctl, such as net/ipv4/ip_forward, in the current namespace.
func Setting(t testing.TB, name, value string) {
	t.Helper()
	Must(t, os.WriteFile("/proc/sys/"+name, []byte(value), 0))
}

// NFT runs an nft script in the current namespace and returns its output.
func NFT(t testing.TB, script string) string {
	t.Helper()
	Need(t, "nft")
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// Believed returns the kernel's path MTU towards an address, including what it learned from ICMP.
func Believed(t testing.TB, to netip.Addr) int {
	t.Helper()
	routes, err := netlink.RouteGet(to.AsSlice())
	Must(t, err)
	if len(routes) != 1 {
		t.Fatalf("%d routes to %v", len(routes), to)
	}
	if routes[0].MTU > 0 {
		return routes[0].MTU
	}
	l, err := netlink.LinkByIndex(routes[0].LinkIndex)
	Must(t, err)
	return l.Attrs().MTU
}

// UDP opens a UDP socket in the current namespace.
func UDP(t testing.TB, a netip.AddrPort) *net.UDPConn {
	t.Helper()
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(a))
	Must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}
