//go:build linux

package link

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/printable"
)

const (
	// relayInside is the name of a relay's end in the sandbox.
	relayInside = "host0"
	// relayPrefix is what the name of its end on the host begins with; the VNI follows, at most 8 digits.
	relayPrefix = "ovl-"
	// relayMTU is the largest MTU of a veth: which packets pass is for those to say that redirect them.
	relayMTU = 65535
)

// relaySettings keep both ends of a relay from sending packets of their own, and from taking passing packets. Even if
// somebody turns IPv6 on for all devices, they have no address and no route.
var relaySettings = []variable{
	{"net/ipv4/conf/%s/forwarding", "0"},
	{"net/ipv6/conf/%s/forwarding", "0"},
	{"net/ipv6/conf/%s/accept_ra", "0"},
	{"net/ipv6/conf/%s/addr_gen_mode", "1"}, // no link-local address
	{"net/ipv6/conf/%s/disable_ipv6", "1"},
}

// Relay is a veth pair between a sandbox and the host's network namespace, for packets that BPF programs redirect. It
// is not a port of the bridge, has no addresses, and the kernel sends nothing there by itself. It carries up to 65535
// bytes behind the Ethernet header, superframes included, and outlives the process.
type Relay struct {
	Inside, Outside int    // indices of its ends, in the sandbox and on the host
	Name            string // of its end on the host
}

// OpenRelay makes the relay of the sandbox, in place of one that is there. The host is the network namespace of the
// calling thread, and vni is that of the sandbox. On any error there is no relay.
func (s *Sandbox) OpenRelay(vni addr.VNI) (*Relay, error) {
	r := &Relay{Name: relayPrefix + vni.String()}
	alias := relayAlias(vni)
	// A sandbox that has lost its name may still have a relay, while a process or the kernel keeps it.
	err := errors.Join(s.CloseRelay(), removeVeth(r.Name, alias))
	if err == nil {
		err = s.newRelay(r, alias)
	}
	if err != nil {
		return nil, fmt.Errorf("open the relay of VNI %v: %w", vni, err)
	}
	return r, nil
}

// AdoptRelay is OpenRelay, but keeps a relay that works. The programs of an earlier process may still be forwarding over it.
func (s *Sandbox) AdoptRelay(vni addr.VNI) (*Relay, error) {
	r := &Relay{Name: relayPrefix + vni.String()}
	outside, err := netlink.LinkByName(r.Name)
	if err != nil {
		return s.OpenRelay(vni)
	}
	_ = s.Do(func() error { // after an error r stays incomplete
		inside, err := netlink.LinkByName(relayInside)
		if err == nil && inside.Attrs().ParentIndex == outside.Attrs().Index && inside.Attrs().Index == outside.Attrs().ParentIndex && inside.Attrs().MTU == relayMTU {
			r.Inside, r.Outside = inside.Attrs().Index, outside.Attrs().Index
		}
		return err
	})
	if a := outside.Attrs(); r.Inside == 0 || a.Alias != relayAlias(vni) || a.MTU != relayMTU || a.GSOMaxSegs != 1 || !Connects(r.Outside) {
		return s.OpenRelay(vni)
	}
	return r, nil
}

func relayAlias(vni addr.VNI) string { return "overlayd relay of VNI " + vni.String() }

// CloseRelay removes the relay of the sandbox, both ends of it. That there is none is no error.
func (s *Sandbox) CloseRelay() error {
	return s.Do(func() error { return removeVeth(relayInside, "") })
}

// Connects reports whether the end of a relay with this index is there and up, and the other one too: a veth has a carrier only
// then.
func Connects(index int) bool {
	const works = unix.IFF_UP | unix.IFF_LOWER_UP
	l, err := netlink.LinkByIndex(index)
	return err == nil && l.Attrs().RawFlags&works == works
}

// newRelay makes the pair, the far end straight in the sandbox, and notes the indices in r.
func (s *Sandbox) newRelay(r *Relay, alias string) error {
	if err := s.addRelay(r.Name); err != nil {
		return err
	}
	var err error
	if r.Outside, err = prepareRelayEnd(r.Name, alias); err == nil {
		err = s.Do(func() (err error) { r.Inside, err = prepareRelayEnd(relayInside, alias); return err })
	}
	if err == nil { // so the kernel segments what a program sends out by this end
		err = change(r.Name, "limit its superframes", func(l netlink.Link) error { return netlink.LinkSetGSOMaxSegs(l, 1) })
	}
	if err != nil {
		return errors.Join(err, s.CloseRelay())
	}
	return nil
}

// addRelay makes the pair, neither end of which is up.
func (s *Sandbox) addRelay(name string) error {
	attrs := netlink.LinkAttrs{Name: name, MTU: relayMTU, TxQLen: -1, NumTxQueues: vethQueues, NumRxQueues: vethQueues}
	switch err := s.addVeth(attrs, relayInside); {
	case err == nil:
		return nil
	case errors.Is(err, unix.EEXIST):
		if who := nameOwner(name); who != "" {
			return fmt.Errorf("device %q: make it: %s", name, who)
		}
		return fmt.Errorf("device %q of sandbox %s: make it: another device has the name: remove it: ip -n %s link delete %s", relayInside, s.name, s.name, relayInside)
	default:
		return fmt.Errorf("device %q: make it, and %q in sandbox %s: %w%s", name, relayInside, s.name, err, privilegeHint(err))
	}
}

// nameOwner says which device has the name, be it as an alternative one, and what the operator can do about that. It is
// "" if there is none.
func nameOwner(name string) string {
	l, err := netlink.LinkByName(name)
	if err != nil {
		return ""
	}
	if own := l.Attrs().Name; own != name {
		return fmt.Sprintf("it is another name of device %q: remove it there: ip link property del dev %s altname %s", own, printable.Shell(own), printable.Shell(name))
	}
	alias := ""
	if a := l.Attrs().Alias; a != "" {
		alias = fmt.Sprintf(" with the alias %q", a)
	}
	return fmt.Sprintf("%s%s has the name: rename that, or remove it: ip link delete %s", DeviceOwner(name), alias, printable.Shell(name))
}

// prepareRelayEnd applies relaySettings to an end of a relay, brings it up, and returns its index.
func prepareRelayEnd(dev, alias string) (index int, err error) {
	err = change(dev, "prepare it", func(l netlink.Link) error {
		index = l.Attrs().Index
		if err := errors.Join(settings(dev, relaySettings...), netlink.LinkSetAlias(l, alias), netlink.LinkSetARPOff(l)); err != nil {
			return err
		}
		return netlink.LinkSetUp(l)
	})
	return index, err
}
