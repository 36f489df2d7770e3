package compare

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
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
			bridge := s.egressBridge()
			if err := errors.Join(bridge.create(), bridge.masquerade()); err != nil {
				return fmt.Errorf("make a bridge for containers on %s: %w", host.Name(), err)
			}
			for i := range containers {
				c := new(benchhost.Container)
				s.added = append(s.added, c)
				if err := bridge.attach(c, i+1); err != nil {
					return fmt.Errorf("put a container on the bridge of %s: %w", host.Name(), err)
				}
				s.inside = append(s.inside, c)
			}
		}
		s.path = path{from: s.inside[0], to: out, address: out.Underlay()[0].Addr()}
		return nil
	}
}

// egressBridge returns the baseline's bridge in the lab of egressScenario.
func (s *contenderLab) egressBridge() plainBridge {
	b := plainBridge{host: s.lab.Hosts()[0], subnet: subnetOf(networkVNI)}
	if s.isLocal() {
		b.mtu = localMTU
	}
	return b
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
			About: fmt.Sprintf("TCP, %d connections from %d containers to one address and port outside of their network, "+
				"as fast as they go: how many took 1 or 3 s, as when a SYN is lost, and packets dropped for want of a port",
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
			return []float64{
				r.Rate() / 1e3, float64(r.Took1s), float64(r.Took3s), float64(r.Failed), float64(collided[1] - collided[0]),
			}, nil
		},
	}
}
