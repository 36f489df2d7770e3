package vtep

import (
	"slices"
	"testing"

	"github.com/safchain/ethtool"
	"github.com/vishvananda/netlink"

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

// Bulk TCP stays on the fast path whatever the device offloads. The TAP's GSO packets follow the size that the device takes.
func TestBulkTCPStaysInTheKernel(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4")
	p.enter(t, 0)
	tool, err := ethtool.NewEthtool()
	linktest.Must(t, err)
	defer tool.Close()
	for i, size := range []int{64000, 65536} {
		linktest.Must(t, netlink.LinkSetGSOMaxSize(linktest.Device(t, "eth0"), size)) // causes no event, unlike the next change
		linktest.Must(t, tool.Change("eth0", map[string]bool{"tx-udp_tnl-segmentation": i == 1, "tx-udp_tnl-csum-segmentation": i == 1}))
		linktest.Await(t, "the TAP's gso_max_size", func() bool { return int(linktest.Device(t, "blue0").Attrs().GSOMaxSize) == size-65 })
		linktest.Await(t, "GSO packets on the fast path", func() bool { return p.leavesByFastPath(t, hosts[0]) })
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
