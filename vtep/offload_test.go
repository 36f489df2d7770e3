package vtep

import (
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

// The fast path takes superframes only while the device segments tunnelled packets. Otherwise they have to fit one send.
func TestTunnelGSOFollowsTheDevice(t *testing.T) {
	p := newPair(t)
	hosts := p.startBoth(t, "IPv4")
	p.enter(t, 0)
	tool, err := ethtool.NewEthtool()
	linktest.Must(t, err)
	defer tool.Close()
	for _, step := range []struct {
		offload bool
		logged  string
		times   int
		gso     uint32
	}{
		{true, "segmentation is offloaded to the device", 1, 65471},
		{false, "segmenting superframes in userspace for this device", 1, 62024},
		{true, "segmentation is offloaded to the device", 2, 65471},
	} {
		linktest.Must(t, tool.Change("eth0", map[string]bool{"tx-udp_tnl-segmentation": step.offload, "tx-udp_tnl-csum-segmentation": step.offload}))
		linktest.Await(t, "the TAP's gso_max_size", func() bool { return linktest.Device(t, "blue0").Attrs().GSOMaxSize == step.gso })
		linktest.Await(t, step.logged, func() bool {
			return strings.Count(hosts[0].tell("log").Text, step.logged) == step.times && p.leavesByFastPath(t, hosts[0]) == step.offload
		})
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
