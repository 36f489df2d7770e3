package compare

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/benchhost"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// egressScenario returns a lab in which containers on one host connect to a host outside their network. With overlayd,
// their host is a single-node cluster. The baseline is Docker's default setup: a bridge and a masquerade rule.
func egressScenario(containers int) func(*contender) testbed.Scenario {
	return func(c *contender) testbed.Scenario {
		sc := c.hosts("out-"+c.name, 2, testbed.Direct)
		if c.kind != testbed.Overlayd {
			return sc
		}
		h, n := &sc.Hosts[0], testbed.NetworkSpec{Name: network, VNI: networkVNI, Subnets: []netip.Prefix{subnetOf(networkVNI)}}
		h.Cluster = testbed.Manager
		for i := range containers {
			name := fmt.Sprintf("c%d", i+1)
			h.Containers = append(h.Containers, name)
			n.Endpoints = append(n.Endpoints, testbed.EndpointSpec{Container: name})
		}
		sc.Networks = []testbed.NetworkSpec{n}
		return sc
	}
}

// setUpEgress returns a function that creates the baseline's containers and sets the path.
func setUpEgress(containers int) func(*contenderLab) error {
	return func(s *contenderLab) error {
		host, out := s.lab.Hosts()[0], s.lab.Hosts()[1]
		for _, c := range s.lab.Containers() {
			s.inside = append(s.inside, c)
		}
		if s.kind != testbed.Overlayd {
			if err := host.Do(makeBridge); err != nil {
				return fmt.Errorf("make a bridge for containers on %s: %w", host.Name(), err)
			}
			for i := range containers {
				c := new(benchhost.Container)
				s.added = append(s.added, c)
				if err := attachToBridge(c, host, i+1); err != nil {
					return fmt.Errorf("put a container on the bridge of %s: %w", host.Name(), err)
				}
				s.inside = append(s.inside, c)
			}
		}
		s.path = path{from: s.inside[0], to: out, address: out.Underlay()[0].Addr()}
		return nil
	}
}

// addressOf returns the address with this host number in the network's subnet.
func addressOf(number int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, networkVNI, 0, byte(number)}), subnetOf(networkVNI).Bits())
}

// gateway is the address of the bridge, the last one of the subnet.
func gateway() netip.Addr { return addressOf(254).Addr() }

const hostBridge = "br0"

// makeBridge creates the bridge and the masquerade rule. It must run in the host's namespace.
func makeBridge() error {
	b := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: hostBridge}}
	if err := netlink.LinkAdd(b); err != nil {
		return err
	}
	at := &netlink.Addr{IPNet: &net.IPNet{IP: gateway().AsSlice(), Mask: net.CIDRMask(subnetOf(networkVNI).Bits(), 32)}}
	if err := errors.Join(netlink.AddrAdd(b, at), netlink.LinkSetUp(b), os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)); err != nil {
		return err
	}
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "bench"})
	chain := conn.AddChain(&nftables.Chain{
		Name: "postrouting", Table: table, Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource,
	})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: append([]byte(hostBridge), 0)}, &expr.Masq{},
	}})
	return conn.Flush()
}

// attachToBridge creates a container on the bridge of a host.
func attachToBridge(c *benchhost.Container, host *testbed.Host, number int) (err error) {
	c.Namespace, err = benchhost.NewNamespace()
	if err != nil {
		return err
	}
	err = host.Do(func() error {
		bridge, err := netlink.LinkByName(hostBridge)
		if err != nil {
			return err
		}
		veth := &netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprintf("veth%d", number), MasterIndex: bridge.Attrs().Index},
			PeerName:  benchhost.Device, PeerNamespace: netlink.NsFd(c.FD()),
		}
		return errors.Join(netlink.LinkAdd(veth), netlink.LinkSetUp(veth))
	})
	if err != nil {
		return err
	}
	return c.Do(func() error {
		return errors.Join(c.Configure(addressOf(number)), netlink.RouteAdd(&netlink.Route{Gw: gateway().AsSlice()}))
	})
}

// egressBulk returns a workload of bulk TCP between a container and an external host.
func egressBulk(name string, direction load.Direction) workload {
	w := bulk(name, 1, direction)
	w.About = "TCP, 1 flow from a container to a host outside of its network, by way of its own host"
	w.help = "TCP egress throughput from a container to an external host, 1 flow"
	if direction == load.Reverse {
		w.About = "TCP, 1 flow to a container from a host outside of its network, by way of its own host"
		w.help = "TCP throughput from an external host to a container, 1 flow"
	}
	w.outside, w.scenario, w.setUpPath = true, egressScenario(1), setUpEgress(1)
	return w
}

// connectBurst returns a workload of many connections to one external address and port. If SNAT gives two of them the
// same source port, one loses its SYN and takes a second.
func connectBurst(name string, count, containers int) workload {
	return workload{
		help: fmt.Sprintf("SYN loss under SNAT: %d connections from %d containers to one external port", count, containers),
		Workload: report.Workload{
			Name: name,
			About: fmt.Sprintf("TCP, %d connections from %d containers to one address and port outside of their network, as fast as they go: how many took 1 or 3 s, as when a SYN is lost, and packets dropped for want of a port",
				count, containers),
			Metrics: []report.Metric{
				{Name: "connections", Title: "OPENED k/s", Unit: "k/s", Better: report.More, Compared: true, Digits: 2},
				{Name: "took_1s", Title: "TOOK 1 s", Unit: "connections", Better: report.Less},
				{Name: "took_3s", Title: "TOOK 3 s", Unit: "connections", Better: report.Less},
				{Name: "failed", Title: "FAILED", Unit: "connections", Better: report.Less},
				{Name: "collided", Title: "COLLIDED", Unit: "packets", Better: report.Less},
			},
		},
		outside: true, scenario: egressScenario(containers), setUpPath: setUpEgress(containers),
		run: func(ctx context.Context, s *contenderLab, _ timing) ([]float64, error) {
			var collided [2]uint64
			read := func(i int) error {
				return s.lab.Hosts()[0].Do(func() error { collided[i] = hostnet.ReadTracking().Collided; return nil })
			}
			if err := read(0); err != nil {
				return nil, err
			}
			r, err := load.Rush(ctx, load.RushConfig{From: s.inside, To: s.path.to, Address: s.path.address, Count: count})
			err = errors.Join(err, read(1))
			if err != nil {
				return nil, err
			}
			if r.Opened == 0 {
				return nil, errNothing
			}
			return []float64{r.Rate() / 1e3, float64(r.Took1s), float64(r.Took3s), float64(r.Failed), float64(collided[1] - collided[0])}, nil
		},
	}
}
