package compare

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

const (
	// macsPerNetwork is the number of MAC addresses per network. overlayd learns at most 65,536.
	macsPerNetwork = 62_500
	// fillPasses limits the attempts to fill the FDB. Announcements can be lost.
	fillPasses = 10
)

// bigTable measures traffic while the MAC addresses of a large FDB move.
type bigTable struct {
	macs int     // in all networks together
	rate float64 // moves a second
}

// table returns a workload of one TCP flow from a host that has learned many MAC addresses on several networks. The MAC addresses
// move between two other hosts, and announce each move with a gratuitous ARP request (RFC 5227, section 3).
func table(name string, macs int, rate float64) workload {
	b := &bigTable{macs: macs, rate: rate}
	return workload{
		help: fmt.Sprintf("TCP throughput with %d FDB entries and %.0f MAC moves/s", macs, rate),
		Workload: report.Workload{
			Name: name,
			About: fmt.Sprintf("TCP, 1 flow out of a host that has learned %d stations in %d networks, "+
				"while %.0f a second of them move and announce it; ALONE is before they do",
				macs, b.networks(), rate),
			Metrics: []report.Metric{
				{Name: throughput, Title: "Gb/s", Unit: "Gb/s", Better: report.More, Compared: true, Digits: 2},
				{Name: "alone", Title: "ALONE Gb/s", Unit: "Gb/s", Better: report.More, Compared: true, Digits: 2},
				{Name: "announced", Title: "MOVES SENT k/s", Unit: "k/s", Better: report.More, Digits: 1},
				{Name: "moves", Title: "ARRIVED k/s", Unit: "k/s", Better: report.More, Digits: 1},
				{Name: "stations", Title: "STATIONS", Unit: "entries", Better: report.More},
			},
		},
		scenario: b.scenario,
		run:      b.run,
	}
}

// networks returns the number of networks. The first carries the flow. Moves are counted on the others.
func (b *bigTable) networks() int { return max(2, (b.macs+macsPerNetwork-1)/macsPerNetwork) }

func networkName(i int) string {
	if i == 0 {
		return network
	}
	return fmt.Sprintf("%s%d", network, i)
}

// scenario has four hosts: the learning sender, the receiver, and two hosts for the MAC addresses. The last two are not
// measured, so they use the kernel's device.
func (b *bigTable) scenario(c *contender) testbed.Scenario {
	sc := c.hosts("table-"+c.name, 4, testbed.Bridged)
	for i := range b.networks() {
		members := sc.Hosts[:1]
		if i == 0 {
			members = sc.Hosts[:2]
		}
		n := c.network(networkName(i), networkVNI+uint32(i), members...)
		for _, h := range sc.Hosts[2:] {
			n.Members[h.Name] = testbed.Kernel
		}
		sc.Networks = append(sc.Networks, n)
	}
	return sc
}

func (b *bigTable) run(ctx context.Context, s *contenderLab, t timing) ([]float64, error) {
	hosts := s.lab.Hosts()
	c := load.StationsConfig{
		Behind: []load.Namespace{hosts[2], hosts[3]},
		To:     netip.AddrPortFrom(hosts[0].Underlay()[0].Addr(), header.VXLANPort),
		Count:  b.macs,
		Rate:   b.rate,
		Limit:  b.macs,
	}
	for i := range b.networks() {
		c.VNIs = append(c.VNIs, networkVNI+uint32(i))
	}
	known, err := b.fill(ctx, hosts[0], &c)
	if err != nil {
		return nil, err
	}
	flow := load.TCPConfig{From: s.path.from, To: s.path.to, Address: s.path.address}
	alone, err := measureBulk(ctx, flow, t, nil)
	if err != nil {
		return nil, err
	}
	c.Limit = 0
	with, err := b.measureMoving(ctx, hosts[0], flow, c, t)
	if err != nil {
		return nil, err
	}
	return []float64{with.throughput, alone[0], with.announced / 1e3, with.moves / 1e3, float64(known)}, nil
}

// fill announces all MAC addresses until the host has learned them, and returns its FDB size. It advances c so that the next
// announcement is a move.
func (b *bigTable) fill(ctx context.Context, h *testbed.Host, c *load.StationsConfig) (known int, err error) {
	for range fillPasses {
		if _, err := load.Stations(ctx, *c); err != nil {
			return 0, err
		}
		c.First += uint64(b.macs)
		known, err = b.known(ctx, h)
		if known >= b.macs || err != nil {
			return known, err
		}
	}
	return 0, fmt.Errorf("%s knows only %d of %d stations that were announced %d times", h.Name(), known, b.macs, fillPasses)
}

// known returns the total number of FDB entries on a host.
func (b *bigTable) known(ctx context.Context, h *testbed.Host) (int, error) {
	if !h.RunsOverlayd() {
		n := 0
		err := h.Do(func() (err error) {
			n, err = countFDB()
			return err
		})
		return n, err
	}
	c := api.NewClient(h.Socket())
	defer c.Close()
	r, err := c.ListNetworks(ctx, &overlaydv1.ListNetworksRequest{})
	if err != nil {
		return 0, fmt.Errorf("ask the overlayd of %s for its networks: %s", h.Name(), api.Message(err))
	}
	n := 0
	for _, one := range r.GetNetworks() {
		n += int(one.GetFdbEntries())
	}
	return n, nil
}

// countFDB counts the kernel's FDB entries in the namespace of the calling thread.
func countFDB() (int, error) {
	n, err := nldump.BestEffort(func() (int, error) {
		req := nl.NewNetlinkRequest(unix.RTM_GETNEIGH, unix.NLM_F_DUMP)
		req.AddData(&netlink.Ndmsg{Family: unix.AF_BRIDGE})
		n := 0
		// Iterate, because a million decoded entries would take a gigabyte.
		err := req.ExecuteIter(unix.NETLINK_ROUTE, unix.RTM_NEWNEIGH, func([]byte) bool {
			n++
			return true
		})
		return n, err
	})
	if err != nil {
		return 0, fmt.Errorf("count the entries of the vxlan devices: %w", err)
	}
	return n, nil
}

// moveResult holds the results measured while MAC addresses move.
type moveResult struct {
	throughput       float64 // Gb/s
	announced, moves float64 // per second: sent, and received on the network's device
}

// measureMoving runs the flow while the MAC addresses move.
func (b *bigTable) measureMoving(
	ctx context.Context, h *testbed.Host, flow load.TCPConfig, c load.StationsConfig, t timing,
) (out moveResult, err error) {
	var sent load.StationsResult
	move := func(ctx context.Context) (err error) {
		sent, err = load.Stations(ctx, c)
		return err
	}
	var seen []uint64 // at the start and end of the window
	var when []time.Time
	count := func() error {
		n, err := b.arrived(h)
		seen, when = append(seen, n), append(when, time.Now())
		return err
	}
	values, err := alongside(ctx, move, func(ctx context.Context) ([]float64, error) { return measureBulk(ctx, flow, t, count) })
	if err != nil {
		return out, err
	}
	out.throughput = values[0]
	out.announced = float64(sent.Sent) / sent.Elapsed.Seconds()
	// Stations are spread evenly over the networks, so extrapolate from the networks without the flow.
	share := float64(b.networks()-1) / float64(b.networks())
	out.moves = float64(seen[1]-seen[0]) / when[1].Sub(when[0]).Seconds() / share
	return out, nil
}

// arrived returns the number of frames received on the networks without the flow.
func (b *bigTable) arrived(h *testbed.Host) (uint64, error) {
	var sum uint64
	err := h.Do(func() error {
		for i := 1; i < b.networks(); i++ {
			l, err := netlink.LinkByName(h.Device(networkName(i)))
			if err != nil {
				return err
			}
			if st := l.Attrs().Statistics; st != nil {
				sum += st.RxPackets
			}
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("count the frames that %s has received: %w", h.Name(), err)
	}
	return sum, nil
}
