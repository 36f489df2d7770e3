package hooks

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/internal/bpf"
	"github.com/overlayd/overlayd/vtep/link"
)

// A killed daemon has a heartbeat for up to 1.5 s.
const (
	lapseWait = 2 * time.Second
	lapsePoll = 100 * time.Millisecond
)

// RemoveLeftovers removes the relays and programs that a daemon has left on the host of the calling thread. Containers keep
// their interfaces. A program at an underlay device stays if its daemon runs.
func RemoveLeftovers() error {
	host, err := link.NamespaceID()
	if err != nil {
		return err
	}
	vnis, err := link.Sandboxes(host)
	for _, vni := range vnis {
		err = errors.Join(err, clearSandbox(vni, host))
	}
	for end := time.Now().Add(lapseWait); ; time.Sleep(lapsePoll) {
		alive, failed := removeLeftovers(func(bpf.Attached) bool { return false })
		if !alive || failed != nil || time.Now().After(end) {
			return errors.Join(err, failed)
		}
	}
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
