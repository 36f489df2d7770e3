//go:build linux && e2e

package link_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestRemedyQuotesDevice pastes the remedy for a device that is down into a shell.
func TestRemedyQuotesDevice(t *testing.T) {
	linktest.Need(t, "ip", "bash")
	linktest.Enter(t)
	for _, name := range []string{`<img>"x\`, "a'$b\x1b[2J"} {
		linktest.Must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}))
		devices, err := link.ListDevices()
		linktest.Must(t, err)
		message := printable.Line(devices.Faults(link.Station{Device: name})[0].Mend().Error())
		if out, err := exec.Command("bash", "-c", strings.Split(message, "`")[1]).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %q", message, err, out)
		}
		if devices, err = link.ListDevices(); err != nil || !devices.IsUp(name) {
			t.Errorf("%s: it is still down, %v", message, err)
		}
	}
}
