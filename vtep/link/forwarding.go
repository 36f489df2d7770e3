//go:build linux

package link

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// borrowed is the value of a forwarding sysctl that is on for overlayd's containers only. The kernel forwards at any value but 0.
// Docker, CNI plugins and operators write 1 when they need forwarding, so the value tells whose it is, also after a restart. Docker
// sets the policy of FORWARD to DROP only if it finds another value than 1.
const borrowed = "2"

// forwardingMu is held while a sysctl for all devices is read or written. The kernel does not order its writers: one that finds the
// RTNL lock taken shows its value for a moment, takes it back and starts again. If a second one writes the same value just then,
// both see no change. The sysctl is then on, no device forwards, and nothing that reads the sysctl can tell.
var forwardingMu sync.Mutex

// forwardingOf returns the sysctl that turns forwarding on for all devices, and the folder with the settings of each.
func forwardingOf(six bool) (all, conf string) {
	if six {
		return "net/ipv6/conf/all/forwarding", "net/ipv6/conf"
	}
	return "net/ipv4/ip_forward", "net/ipv4/conf"
}

// sysctl returns the value of a kernel variable, or "" if there is none.
func sysctl(name string) string {
	value, _ := os.ReadFile("/proc/sys/" + name) // such as in a kernel without IPv6
	return strings.TrimSpace(string(value))
}

// BorrowForwarding turns on IP forwarding of one family on a host that is not meant to be a router, and reports whether it was
// off. ForwardingBorrowed is true afterwards, until somebody else turns forwarding on. A host that already forwards, also on single
// devices, keeps routing for everybody. The kernel ignores router advertisements on a host that forwards, so devices that use them
// get accept_ra=2.
func BorrowForwarding(six bool) (changed bool, err error) { return startForwarding(six, true) }

// ForwardingBorrowed reports whether only BorrowForwarding has turned forwarding on.
func ForwardingBorrowed(six bool) bool {
	forwardingMu.Lock()
	defer forwardingMu.Unlock()
	all, _ := forwardingOf(six)
	return sysctl(all) == borrowed
}

// ReturnForwarding turns forwarding off in each family in which it is borrowed.
func ReturnForwarding() (err error) {
	forwardingMu.Lock()
	defer forwardingMu.Unlock()
	for _, six := range []bool{false, true} {
		all, _ := forwardingOf(six)
		if sysctl(all) != borrowed {
			continue
		}
		const redirects = "net/ipv4/conf/all/accept_redirects" // ip_forward=0 turns it on, also on a host that had it off
		before := sysctl(redirects)
		err = errors.Join(err, setting(all, "0"), setting(redirects, before))
	}
	return err
}

func startForwarding(six, borrow bool) (changed bool, err error) {
	forwardingMu.Lock()
	defer forwardingMu.Unlock()
	all, conf := forwardingOf(six)
	if sysctl(all) != "0" {
		return false, nil
	}
	devices, err := os.ReadDir("/proc/sys/" + conf)
	if err != nil {
		return false, fmt.Errorf("list the forwarding settings of the devices: %w", err)
	}
	for _, d := range devices {
		if name := conf + "/" + d.Name() + "/accept_ra"; six && d.Name() != "all" && sysctl(name) == "1" {
			if err := setting(name, "2"); err != nil {
				return false, err
			}
		}
	}
	// In IPv4 the setting of one device is enough to forward what arrives there.
	routes := !six && slices.ContainsFunc(devices, func(d os.DirEntry) bool { return sysctl(conf+"/"+d.Name()+"/forwarding") == "1" })
	if !borrow || routes || setting(all, borrowed) != nil { // a kernel may accept only 0 and 1
		if err := setting(all, "1"); err != nil {
			return false, err
		}
	}
	relays, err := filepath.Glob("/proc/sys/" + conf + "/" + relayPrefix + "*")
	for _, r := range relays {
		err = errors.Join(err, setting(conf+"/"+filepath.Base(r)+"/forwarding", "0"))
	}
	return true, err
}
