package lab

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/text/page"
)

// balanceTimeout limits the wait for counters to balance. Frames may be in flight while they are read.
const balanceTimeout = 2 * time.Second

// view is a snapshot of one daemon's state.
type view struct {
	host     *testbed.Host
	status   *overlaydv1.NodeStatus
	networks []*overlaydv1.Network
	peers    []*overlaydv1.Peer
	fdb      map[string][]*overlaydv1.FDBEntry // by network
	drops    []*overlaydv1.Drop
}

// readView reads a view from a host's daemon.
func readView(ctx context.Context, h *testbed.Host) (*view, error) {
	c := api.NewClient(h.Socket())
	defer c.Close()
	status, statusErr := c.GetStatus(ctx, &overlaydv1.GetStatusRequest{})
	peers, peersErr := c.ListPeers(ctx, &overlaydv1.ListPeersRequest{})
	drops, dropsErr := c.ListDrops(ctx, &overlaydv1.ListDropsRequest{})
	networks, err := balancedNetworks(ctx, c)
	if err := cmp.Or(statusErr, peersErr, dropsErr, err); err != nil {
		return nil, err
	}
	v := &view{
		host:     h,
		status:   status.Status,
		networks: networks,
		peers:    peers.Peers,
		drops:    drops.Drops,
		fdb:      map[string][]*overlaydv1.FDBEntry{},
	}
	for _, n := range networks {
		for e, err := range c.FDB(ctx, n.Name) {
			if err != nil {
				return nil, err
			}
			v.fdb[n.Name] = append(v.fdb[n.Name], e)
		}
	}
	return v, nil
}

// balancedNetworks polls the networks until their counters balance or the timeout expires.
func balancedNetworks(ctx context.Context, c *api.Client) ([]*overlaydv1.Network, error) {
	unbalanced := func(n *overlaydv1.Network) bool { return missing(n.GetCounters()) != 0 }
	waiting, cancel := context.WithTimeout(ctx, balanceTimeout)
	defer cancel()
	for {
		r, err := c.ListNetworks(ctx, &overlaydv1.ListNetworksRequest{})
		if !slices.ContainsFunc(r.GetNetworks(), unbalanced) || !loop.Sleep(waiting, 20*time.Millisecond) {
			return r.GetNetworks(), err
		}
	}
}

// missing is how many frames went in and neither came out nor were counted as dropped.
func missing(k *overlaydv1.Counters) int64 {
	in := k.GetTapIn().GetFrames() + k.GetUnderlayIn().GetFrames() + k.GetFramesCreated()
	out := k.GetTapOut().GetFrames() + k.GetUnderlayOut().GetFrames() + k.GetFramesDropped()
	return int64(in - out)
}

// inspect prints each daemon's MTUs, FDB, counters and drops.
func (d *demo) inspect(ctx context.Context) error {
	var views []*view
	for _, h := range d.lab.Hosts() {
		if !h.RunsOverlayd() {
			continue
		}
		v, err := readView(ctx, h)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			d.check(false, "overlayd of "+h.Name()+" to answer",
				fmt.Sprintf("ask the overlayd of %s: %s%s", h.Name(), api.Message(err), h.LogTail()))
			continue
		}
		views = append(views, v)
	}
	if len(views) == 0 {
		return nil
	}
	d.showMTU(views)
	if err := d.showFDB(views); err != nil {
		return err
	}
	d.showCounters(views)
	d.showDrops(views)
	return nil
}

func (d *demo) showMTU(views []*view) {
	d.Section("MTU", "overlayd probes the path MTU to each peer. A network gets the smallest one, minus the encapsulation overhead. "+
		"No configuration is needed.")
	table := page.Rows{{"HOST", "NETWORK", " MTU", "PEER", " UNDERLAY", " PATH", " OVERHEAD", " FITS"}}
	paths, fit := 0, 0
	var wrong strings.Builder
	for _, v := range views {
		for _, n := range v.networks {
			peers := v.peersOf(n)
			addMTURows(&table, v.host.Name(), n, peers)
			paths += len(peers)
			for _, p := range peers {
				if n.Mtu <= p.OverlayMtu || !n.MtuDerived {
					fit++
					continue
				}
				fmt.Fprintf(&wrong, "; %d of %s on %s, but %d towards %s", n.Mtu, n.Name, v.host.Name(), p.OverlayMtu, p.Address)
			}
		}
	}
	d.Table(table)
	d.showPeerProblems(views)
	d.check(fit == paths, fmt.Sprintf("MTUs that fit on all %d paths", paths), fmt.Sprintf("%d that fit%s", fit, wrong.String()))
}

func (d *demo) showPeerProblems(views []*view) {
	for _, v := range views {
		for _, p := range v.peers {
			// Not a failure: the problem may predate the peer's start, and the traffic has proven the path.
			if p.Problem != "" {
				d.Printf("  %s recently had a problem with %s: %s\n", v.host.Name(), p.Address, p.Problem)
			}
		}
	}
}

// peersOf returns the host's peers on a network.
func (v *view) peersOf(n *overlaydv1.Network) []*overlaydv1.Peer {
	return slices.DeleteFunc(slices.Clone(v.peers), func(p *overlaydv1.Peer) bool { return !slices.Contains(p.Networks, n.Name) })
}

// rowGroups collects the names that have identical rows, so that a table shows those rows once.
type rowGroups struct {
	order []string            // the distinct rows, as they first appeared
	names map[string][]string // by rows
}

func (g *rowGroups) add(rows, name string) {
	if g.names == nil {
		g.names = make(map[string][]string)
	}
	if g.names[rows] == nil {
		g.order = append(g.order, rows)
	}
	g.names[rows] = append(g.names[rows], name)
}

// addMTURows adds the paths of one network on one host. Peers with the same sizes share a row.
func addMTURows(table *page.Rows, host string, n *overlaydv1.Network, peers []*overlaydv1.Peer) {
	var groups rowGroups
	for _, p := range peers {
		groups.add(fmt.Sprint(p.UnderlayMtu, p.PathMtu, p.Overhead, p.OverlayMtu), p.Address)
	}
	size := fmt.Sprint(n.Mtu)
	if !n.MtuDerived {
		size += " (set)"
	}
	first := []string{host, n.Name, size}
	for _, sizes := range groups.order {
		addresses := groups.names[sizes]
		label := addresses[0]
		if more := len(addresses) - 1; more > 0 {
			label += fmt.Sprintf(" and %d more", more)
		}
		table.Add(slices.Concat(first, []string{label}, strings.Fields(sizes))...)
		first = []string{"", "", ""}
	}
}

func (d *demo) showFDB(views []*view) error {
	explanation := "The FDB maps each MAC address to a host. Entries are learned from received frames."
	if d.lab.Scenario().HasCluster() {
		explanation = "The FDB maps each container to its host. The cluster distributes the entries, and overlayd answers ARP locally."
	}
	d.Section("Forwarding database", explanation)
	table := page.Rows{{"HOST", "NETWORK", "MAC", "VTEP", "WHO", " AGE"}}
	expected, found := 0, 0
	for _, name := range networksOf(views) {
		owners, err := d.lab.Owners(name)
		if err != nil {
			return err
		}
		var hosts rowGroups
		for _, v := range views {
			if !slices.ContainsFunc(v.networks, func(n *overlaydv1.Network) bool { return n.Name == name }) {
				continue
			}
			entries, known := v.entries(name, owners)
			remote, present := v.countRemote(owners, known)
			expected += remote
			found += present
			hosts.add(entries, v.host.Name())
		}
		addFDBRows(&table, name, hosts)
	}
	d.Table(table)
	d.check(found == expected, fmt.Sprintf("%d entries for remote MAC addresses", expected), fmt.Sprint(found))
	return nil
}

// countRemote returns how many owners of MAC addresses are on other hosts, and how many of those are known.
func (v *view) countRemote(owners map[string]testbed.Station, known map[string]bool) (remote, present int) {
	for _, o := range owners {
		if o.Host == v.host {
			continue
		}
		remote++
		if known[o.Name()] {
			present++
		}
	}
	return remote, present
}

// addFDBRows adds the entries of one network. Hosts with the same FDB share their rows.
func addFDBRows(table *page.Rows, network string, hosts rowGroups) {
	for _, entries := range hosts.order {
		first := []string{strings.Join(hosts.names[entries], " "), network}
		for line := range strings.Lines(entries) {
			table.Add(append(first, strings.Split(strings.TrimSuffix(line, "\n"), "\t")...)...)
			first = []string{"", ""}
		}
	}
}

// networksOf lists the names of the networks that any host has.
func networksOf(views []*view) []string {
	var names []string
	for _, v := range views {
		for _, n := range v.networks {
			if !slices.Contains(names, n.Name) {
				names = append(names, n.Name)
			}
		}
	}
	return names
}

// entries returns the FDB as tab-separated lines, and the names of the hosts and containers in it.
func (v *view) entries(network string, owners map[string]testbed.Station) (lines string, known map[string]bool) {
	var out strings.Builder
	known = make(map[string]bool)
	for _, e := range v.fdb[network] {
		endpoint, ok := owners[e.Mac]
		if !ok {
			continue // the host's local DNS server
		}
		owner := endpoint.Name()
		known[owner] = true
		age := fmt.Sprintf("%.0f s", e.Age.AsDuration().Seconds())
		if e.Static {
			age = "static"
		}
		fmt.Fprintf(&out, "%s\t%s\t%s\t%s\n", e.Mac, e.Vtep, owner, age)
	}
	return out.String(), known
}

func (d *demo) showCounters(views []*view) {
	d.Section("Counters", "Frames since the daemon started. Each frame that comes in goes out or counts as dropped.")
	table := page.Rows{
		{"HOST", "NETWORK", " FROM TAP", " FROM UNDERLAY", " CREATED", "", " TO TAP", " TO UNDERLAY", " DROPPED", " MISSING"},
	}
	var wrong strings.Builder
	for _, v := range views {
		for _, n := range v.networks {
			k := n.GetCounters()
			lost := missing(k)
			if lost != 0 {
				fmt.Fprintf(&wrong, "; %d missing of %s on %s", lost, n.Name, v.host.Name())
			}
			table.Add(v.host.Name(), n.Name, grouped(k.GetTapIn().GetFrames()), grouped(k.GetUnderlayIn().GetFrames()),
				grouped(k.GetFramesCreated()), "=",
				grouped(k.GetTapOut().GetFrames()), grouped(k.GetUnderlayOut().GetFrames()),
				grouped(k.GetFramesDropped()), fmt.Sprint(lost))
		}
	}
	d.Table(table)
	d.check(wrong.Len() == 0, "in + created = out + dropped, and so nothing missing",
		fmt.Sprintf("%d balances%s", len(table)-1, cmp.Or(wrong.String(), ", nothing missing")))
	for _, v := range views {
		if n := v.status.GetUnderlay().GetReceiveOverflow(); n > 0 {
			d.Printf("  %s: the kernel dropped %s datagrams before overlayd saw them, because the receive buffer was full\n",
				v.host.Name(), grouped(n))
		}
		for _, n := range v.networks {
			if n.TapOverflow > 0 {
				d.Printf("  %s: the kernel dropped %s frames of %s before overlayd saw them, because the queue was full\n",
					v.host.Name(), grouped(n.TapOverflow), n.Device)
			}
		}
		var off []string
		for _, f := range v.status.GetFeatures() {
			if !f.On {
				off = append(off, f.Name)
			}
		}
		if len(off) > 0 {
			d.Printf("  %s runs without %s\n", v.host.Name(), strings.Join(off, ", "))
		}
	}
}

func (d *demo) showDrops(views []*view) {
	table := page.Rows{{"HOST", "NETWORK", "REASON", " FRAMES"}}
	help := make(map[string]string) // by reason
	for _, v := range views {
		for _, drop := range v.drops {
			table.Add(v.host.Name(), cmp.Or(drop.Network, "-"), drop.Reason, grouped(drop.Count))
			help[drop.Reason] = drop.Help
		}
	}
	if len(help) == 0 {
		d.Section("Drops", "No frame was dropped.")
		return
	}
	d.Section("Drops", "Every dropped frame has a reason.")
	d.Table(table)
	for _, reason := range slices.Sorted(maps.Keys(help)) {
		d.Printf("  %s: %s\n", reason, strings.ReplaceAll(page.Wrap(help[reason], 90), "\n", "\n    "))
	}
}
