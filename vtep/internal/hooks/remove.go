package hooks

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/internal/bpf"
	"github.com/overlayd/overlayd/vtep/internal/tables"
	"github.com/overlayd/overlayd/vtep/link"
)

// A killed daemon has a heartbeat for up to 1.5 s.
const (
	lapseWait = 2 * time.Second
	lapsePoll = 100 * time.Millisecond
)

// RemoveLeftovers removes the relays and programs that a daemon has left on the host of the calling thread. Containers keep
// their interfaces. Those of a daemon that runs stay.
func RemoveLeftovers() error {
	host, err := link.NamespaceID()
	if err != nil {
		return err
	}
	vnis, err := link.Sandboxes(host)
	for end := time.Now().Add(lapseWait); ; time.Sleep(lapsePoll) {
		vnis = slices.DeleteFunc(vnis, func(vni addr.VNI) bool {
			if served(vni) {
				return false
			}
			err = errors.Join(err, clearSandbox(vni, host))
			return true
		})
		alive, failed := removeLeftovers(func(bpf.Attached) bool { return false })
		if !alive && len(vnis) == 0 || failed != nil || time.Now().After(end) {
			return errors.Join(err, failed)
		}
	}
}

// served reports whether the relay of a network has a program with a heartbeat.
func served(vni addr.VNI) bool {
	relay, err := netlink.LinkByName(relayPrefix + vni.String())
	if err != nil {
		return false
	}
	all, _ := bpf.Hook{Device: relay.Attrs().Index}.List()
	return slices.ContainsFunc(all, func(a bpf.Attached) bool { return a.Name == tables.UplinkName && !tables.Headless(a.ID) })
}

// clearSandbox removes the relay of a sandbox, and the programs at its ports.
func clearSandbox(vni addr.VNI, host uint64) error {
	box, _, err := link.OpenSandbox(vni, host)
	if err != nil {
		return err
	}
	return errors.Join(box.CloseRelay(), box.Do(func() error {
		devices, err := net.Interfaces()
		if err != nil {
			return fmt.Errorf("listing the devices of %s: %w", box.Name(), err)
		}
		for _, d := range devices {
			err = errors.Join(err, bpf.Hook{Device: d.Index}.Remove(func(a bpf.Attached) bool { return strings.HasPrefix(a.Name, "overlayd_") }))
		}
		return err
	}), box.Close())
}
