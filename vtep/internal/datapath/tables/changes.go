package tables

import (
	"iter"
	"net/netip"
	"sync"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/loop"
)

// maxChanges is how many changed entries are remembered. With more, all entries are compared.
const maxChanges = 1 << 14

// changes collects what has changed in the forwarding tables of a network. Workers call it too, so it makes no system call.
type changes struct {
	wake loop.Signal
	mu   sync.Mutex
	changed
}

type changed struct {
	macs  map[addr.MAC]bool
	ips   map[netip.Addr]bool
	other bool // the settings, members or permits
	all   bool
}

func (c *changes) note(f func()) {
	c.mu.Lock()
	if c.macs == nil {
		c.macs, c.ips = map[addr.MAC]bool{}, map[netip.Addr]bool{}
	}
	c.all = c.all || len(c.macs)+len(c.ips) >= maxChanges
	if !c.all {
		f()
	}
	c.mu.Unlock()
	c.wake.Notify()
}

// station notes a change of a station, or of all with the zero MAC.
func (c *changes) station(mac addr.MAC)  { c.note(func() { c.macs[mac], c.all = true, mac.IsZero() }) }
func (c *changes) address(ip netip.Addr) { c.note(func() { c.ips[ip] = true }) }
func (c *changes) settings()             { c.note(func() { c.other = true }) }

// take returns the changes since the last call. Its maps are not nil if there are any.
func (c *changes) take() (taken changed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken, c.changed = c.changed, changed{}
	return taken
}

// stations yields the MAC addresses whose entries have to be written.
func (c *changed) stations(fwd *forward.Network) iter.Seq[addr.MAC] {
	return func(yield func(addr.MAC) bool) {
		for mac := range c.macs {
			if !yield(mac) {
				return
			}
		}
		if c.all {
			for e := range fwd.FDB.All() {
				if !c.macs[e.MAC] && !yield(e.MAC) {
					return
				}
			}
		}
	}
}

// addresses is the same for IP addresses.
func (c *changed) addresses(fwd *forward.Network, own []netip.Addr) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		if c.all {
			for _, ip := range own {
				c.ips[ip] = true
			}
		}
		for ip := range c.ips {
			if !yield(ip) {
				return
			}
		}
		if c.all {
			for ip := range fwd.Neighbors.All() {
				if !c.ips[ip] && !yield(ip) {
					return
				}
			}
		}
	}
}
