package vtep

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/safchain/ethtool"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// leavesByFastPath sends a TCP stream from the first host, and reports whether the fast path wrapped most of its bytes.
func (p *pair) leavesByFastPath(t *testing.T, h *host) bool {
	t.Helper()
	before := h.lawful()
	p.stream(t)
	after := h.lawful()
	return after.FastOut.Bytes-before.FastOut.Bytes > (after.Counters.UnderlayOut.Bytes-before.Counters.UnderlayOut.Bytes)/2
}

// Bulk TCP stays on the fast path unless the device offloads only UDP segmentation. Then its GSO packets have to fit one send.
func TestBulkTCPFollowsTheDevice(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4")
	p.enter(t, 0)
	tool, err := ethtool.NewEthtool()
	linktest.Must(t, err)
	defer tool.Close()
	for _, step := range []struct {
		tunnel, udp, fast bool
		gso               uint32
	}{
		{true, true, true, 65471},
		{false, true, false, 62024},
		{false, false, true, 65471},
	} {
		linktest.Must(t, tool.Change("eth0", map[string]bool{
			"tx-udp_tnl-segmentation": step.tunnel, "tx-udp_tnl-csum-segmentation": step.tunnel, "tx-udp-segmentation": step.udp,
		}))
		linktest.Await(t, "the TAP's gso_max_size", func() bool { return linktest.Device(t, "blue0").Attrs().GSOMaxSize == step.gso })
		linktest.Await(t, fmt.Sprintf("traffic as in %+v", step), func() bool { return p.leavesByFastPath(t, hosts[0]) == step.fast })
	}
	if log := hosts[0].tell("log").Text; strings.Count(log, "segmenting superframes in userspace for this device") != 1 {
		t.Errorf("the log does not report the detour once:\n%s", log)
	}
}

// A configuration that turns tunnel-gso off keeps bulk TCP on the fast path, as in the second release.
func TestWithoutTunnelGSO(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4", FeatureTunnelGSO)
	linktest.Await(t, "superframes on the fast path", func() bool { return p.leavesByFastPath(t, hosts[0]) })
}

// A daemon that is killed leaves no device of the host's own networks behind.
func TestDevicesGoWithTheProcess(t *testing.T) {
	newPair(t)
	devs := linktest.Devices(t)
	h := startHost(t)
	h.start(Config{Networks: []Network{blue(0, "IPv4")}})
	if len(linktest.Devices(t)) < len(devs)+1 {
		t.Errorf("devices %v", linktest.Devices(t))
	}
	h.kill()
	linktest.Await(t, "end of all devices", func() bool { return slices.Equal(linktest.Devices(t), devs) })
}
