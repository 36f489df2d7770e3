package compare

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep"
)

// wire is a kind of link between the two hosts.
type wire struct {
	name, about string
	help        string          // appended to the help of its contenders
	offloads    map[string]bool // differences from a default veth; see testbed.HostSpec
	ipv6        bool            // the underlay is IPv6 only
	card        bool            // a bridge joins the hosts, which receive as from a network card; see testbed.HostSpec
	multiqueue  bool            // that card has several receive queues
}

// address returns the underlay address of host n.
func (w *wire) address(n byte) netip.Prefix {
	if w.ipv6 {
		return netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 15: n}), 64)
	}
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 0, 2, n}), 24)
}

// The wires.
var (
	wireOffload = wire{name: "offload", about: "wire with tunnel offload, as a veth is by default"}
	wireBare    = wire{
		name:     "bare",
		about:    "wire without tunnel offload",
		help:     ", on an uplink without tunnel offload",
		offloads: map[string]bool{"tunnel": false},
	}
	wireIPv6 = wire{name: "ipv6", about: "wire with tunnel offload and IPv6 between the hosts", help: ", over an IPv6 underlay", ipv6: true}
	wireCard = wire{name: "card", about: "bridge that delivers single frames to devices with GRO, as network cards do",
		help: ", on a simulated NIC: MTU-sized frames and GRO", card: true}
	wireRSS = wire{
		name:       "rss",
		about:      "bridge that delivers single frames to devices with GRO and several receive queues, as server cards do",
		card:       true,
		multiqueue: true,
	}
	wireVM = wire{
		name:     "vm",
		about:    "wire that carries single frames, from uplinks without tunnel or UDP segmentation offload, as on many cloud VMs",
		card:     true,
		offloads: map[string]bool{"tunnel": false, "uso": false, "tx-gso-list": false},
	}
)

// contender is one way to join two hosts.
type contender struct {
	name, about string
	wire        wire
	kind        testbed.Kind // the VXLAN implementation; "" = no encapsulation
	containers  bool         // traffic runs between bridged containers instead of hosts
	encrypted   bool         // use an encrypted overlayd network
	disable     []string     // overlayd features to turn off
	busyPoll    int          // overlayd's busy_poll, in microseconds
	baseline    string       // the kernel contender with the same wire and attachment
	byDefault   bool
	overhead    int    // bytes that its encapsulation adds; 0 = those of VXLAN
	group       string // the report.Group that it was added for, or ""
	rival       *rival // the tunnel that replaces VXLAN, or nil
}

const (
	kernelName         = "kernel"
	kernelContainers   = "kernel-containers"
	kernelBareName     = "kernel-bare"
	kernelIPv6         = "kernel-ipv6"
	kernelCard         = "kernel-card"
	overlaydName       = "overlayd"
	overlaydContainers = "overlayd-containers"
	overlaydEncrypted  = "overlayd-encrypted"
	overlaydBare       = "overlayd-bare"
)

// contenders returns the contenders of the full matrix in table order, grouped by wire.
func contenders() []contender {
	out := []contender{
		{name: "veth", about: "no overlay, the wire itself", wire: wireOffload, baseline: kernelName, byDefault: true},
		{
			name:      kernelName,
			about:     "the kernel's vxlan device",
			wire:      wireOffload,
			kind:      testbed.Kernel,
			baseline:  kernelName,
			byDefault: true,
		},
		{
			name:      overlaydName,
			about:     "overlayd with all that this kernel can do",
			wire:      wireOffload,
			kind:      testbed.Overlayd,
			baseline:  kernelName,
			byDefault: true,
		},
		{name: "overlayd-water", about: "overlayd with the portable TAP backend, one frame a read", wire: wireOffload,
			kind: testbed.Overlayd, disable: []string{vtep.FeatureTAPVNet}, baseline: kernelName, byDefault: true},
		{name: "overlayd-busy-poll", about: "overlayd whose workers look on for 100 us before they sleep (busy_poll)", wire: wireOffload,
			kind: testbed.Overlayd, busyPoll: 100, baseline: kernelName, byDefault: true},
	}
	for _, feature := range vtep.FeatureNames() {
		if feature == vtep.FeatureTAPVNet { // overlayd-water covers this case
			continue
		}
		out = append(out, contender{name: "overlayd-no-" + feature, about: "overlayd without " + feature, wire: wireOffload,
			kind: testbed.Overlayd, disable: []string{feature}, baseline: kernelName})
	}
	return append(out,
		contender{name: kernelContainers, about: "containers on a bridge with the kernel's vxlan device", wire: wireOffload,
			kind: testbed.Kernel, containers: true, baseline: kernelContainers, byDefault: true},
		contender{
			name:       overlaydContainers,
			about:      "containers of a cluster of overlayd, with all that this kernel can do",
			wire:       wireOffload,
			kind:       testbed.Overlayd,
			containers: true,
			baseline:   kernelContainers,
			byDefault:  true,
		},
		contender{name: overlaydEncrypted, about: "containers of a cluster of overlayd, on an encrypted network", wire: wireOffload,
			kind: testbed.Overlayd, containers: true, encrypted: true, baseline: kernelContainers, byDefault: true},
		contender{
			name:      kernelBareName,
			about:     "the kernel's vxlan device, on a wire without tunnel offload",
			wire:      wireBare,
			kind:      testbed.Kernel,
			baseline:  kernelBareName,
			byDefault: true,
		},
		contender{
			name:      overlaydBare,
			about:     "overlayd with all that this kernel can do, on a wire without tunnel offload",
			wire:      wireBare,
			kind:      testbed.Overlayd,
			baseline:  kernelBareName,
			byDefault: true,
		},
		contender{
			name:     kernelIPv6,
			about:    "the kernel's vxlan device, over IPv6",
			wire:     wireIPv6,
			kind:     testbed.Kernel,
			baseline: kernelIPv6,
		},
		contender{
			name:     "overlayd-ipv6",
			about:    "overlayd with all that this kernel can do, over IPv6",
			wire:     wireIPv6,
			kind:     testbed.Overlayd,
			baseline: kernelIPv6,
		},
		contender{
			name:     kernelCard,
			about:    "the kernel's vxlan device, receiving as from a network card",
			wire:     wireCard,
			kind:     testbed.Kernel,
			baseline: kernelCard,
		},
		contender{
			name:     "overlayd-card",
			about:    "overlayd with all that this kernel can do, receiving as from a network card",
			wire:     wireCard,
			kind:     testbed.Overlayd,
			baseline: kernelCard,
		})
}

// Keywords that select several contenders.
const (
	wordDefault = "default"
	wordAll     = "all"
)

// chooseContenders returns the named contenders and their baselines, in table order.
func chooseContenders(names []string) ([]contender, error) { return chooseFrom(contenders(), names) }

func chooseFrom(all []contender, names []string) ([]contender, error) {
	chosen := make(map[string]bool)
	for _, name := range names {
		found := false
		for _, c := range all {
			if name == c.name || name == wordAll || name == wordDefault && c.byDefault {
				chosen[c.name], chosen[c.baseline], found = true, true, true
			}
		}
		if !found {
			return nil, fmt.Errorf("there is no contender %q: choose from %s, %s, %s", name, wordDefault, wordAll, contenderNames(all))
		}
	}
	if len(chosen) == 0 {
		return nil, fmt.Errorf("no contender is named: choose from %s, %s, %s", wordDefault, wordAll, contenderNames(all))
	}
	return slices.DeleteFunc(all, func(c contender) bool { return !chosen[c.name] }), nil
}

func contenderNames(all []contender) string {
	var names []string
	for _, c := range all {
		names = append(names, c.name)
	}
	return strings.Join(names, ", ")
}

// Names of a contender's network and of each host's underlay device.
const (
	network        = "blue"
	underlayDevice = "eth0"
)

// networkVNI is the VNI of a contender's network.
const networkVNI = 42

// subnetOf returns the subnet for a VNI, which must be at most 255.
func subnetOf(vni uint32) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(vni), 0, 0}), 24)
}

// hosts returns a scenario with n hosts and no network.
func (c *contender) hosts(name string, n int, t testbed.Topology) testbed.Scenario {
	sc := testbed.Scenario{Name: name, About: c.about, Topology: t}
	for i := range n {
		sc.Hosts = append(sc.Hosts, testbed.HostSpec{
			Name:       fmt.Sprintf("h%d", i+1),
			Underlay:   []netip.Prefix{c.wire.address(byte(i + 1))},
			Offloads:   c.wire.offloads,
			Card:       c.wire.card,
			Multiqueue: c.wire.multiqueue,
			Overlayd:   testbed.OverlaydSettings{Disable: c.disable, BusyPoll: c.busyPoll},
		})
	}
	return sc
}

// network returns a network whose members all use the contender's VXLAN implementation.
func (c *contender) network(name string, vni uint32, members ...testbed.HostSpec) testbed.NetworkSpec {
	n := testbed.NetworkSpec{Name: name, VNI: vni, Subnets: []netip.Prefix{subnetOf(vni)}, Members: make(map[string]testbed.Kind)}
	for _, h := range members {
		n.Members[h.Name] = c.kind
	}
	return n
}

// scenario returns the contender's default lab, which has two hosts.
func (c *contender) scenario() testbed.Scenario {
	sc := c.hosts("bench-"+c.name, 2, testbed.Direct)
	if c.wire.card {
		sc.Topology = testbed.Bridged
	}
	switch {
	case c.kind == "", c.containers && c.kind == testbed.Kernel: // no network, or setUpPath creates it
	case c.containers:
		n := testbed.NetworkSpec{Name: network, VNI: networkVNI, Subnets: []netip.Prefix{subnetOf(networkVNI)}, Encrypted: c.encrypted}
		for i, role := range []testbed.Role{testbed.Manager, testbed.Worker} {
			name := fmt.Sprintf("c%d", i+1)
			sc.Hosts[i].Cluster, sc.Hosts[i].Containers = role, []string{name}
			n.Endpoints = append(n.Endpoints, testbed.EndpointSpec{Container: name})
		}
		sc.Networks = []testbed.NetworkSpec{n}
	default:
		sc.Networks = []testbed.NetworkSpec{c.network(network, networkVNI, sc.Hosts...)}
	}
	return sc
}

// entry returns the contender's entry in the report.
func (c *contender) entry() report.Contender {
	entry := report.Contender{Name: c.name, About: c.about, Wire: c.wire.name, Baseline: c.baseline, Group: c.group}
	if c.rival != nil {
		entry.Version = c.rival.version
	}
	return entry
}
