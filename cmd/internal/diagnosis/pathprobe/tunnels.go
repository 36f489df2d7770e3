package pathprobe

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
)

// Crossing is the way through another program's VXLAN device to one remote. Its targets are static neighbours of the device, which is how
// Flannel, Calico and Docker announce what is behind a remote.
type Crossing struct {
	In     *facts.Namespace // has the device
	Tunnel *facts.Link
	Remote netip.Addr

	from    *facts.Namespace
	targets []netip.Addr
}

// Crossings returns each pair of a tunnel and a remote that has a namespace to ping from, and an address to ping.
func Crossings(s *facts.Snapshot) (out []Crossing) {
	const targets = 3 // for each remote: a container may have just stopped
	byInode := s.ByInode()
	for _, n := range s.Namespaces() {
		for _, l := range n.Tunnels() {
			from := sender(byInode, n, l)
			if from == nil || !l.Up {
				continue
			}
			behind := addressesBehind(n, l)
			for _, remote := range slices.SortedFunc(maps.Keys(behind), netip.Addr.Compare) {
				some := slices.SortedFunc(slices.Values(Sample(behind[remote], targets)), netip.Addr.Compare)
				out = append(out, Crossing{In: n, Tunnel: l, Remote: remote, from: from, targets: some})
			}
		}
	}
	return out
}

// addressesBehind returns the addresses of a tunnel's configured neighbours, by their remote VTEP.
func addressesBehind(n *facts.Namespace, tunnel *facts.Link) map[netip.Addr][]netip.Addr {
	vteps, behind := n.VTEPs(tunnel.Index), map[netip.Addr][]netip.Addr{}
	for _, e := range n.Neighbors {
		remote := vteps[e.MAC]
		if e.Link == tunnel.Index && e.Static() && remote.IsValid() && e.Address.IsGlobalUnicast() {
			behind[remote] = append(behind[remote], e.Address)
		}
	}
	return behind
}

// ping takes the path of the containers' packets. That may be narrower than the path of a ping to the remote: a hop may limit only UDP.
func (c Crossing) ping() method {
	return method{name: "ping through " + c.In.Title(), send: func(to netip.Addr, size int) error {
		return scan.Enter(c.from, func() error { return echo(to, size) })
	}}
}

// Passes sends pings of a size through the tunnel. answers is false if not even small ones come back.
func (c Crossing) Passes(size int) (passes, answers bool) {
	target, answers := c.answering()
	if !answers {
		return false, false
	}
	ping := c.ping()
	if ping.try(target, size) == nil {
		return true, true
	}
	return false, ping.try(target, smallest) == nil // the target may have stopped meanwhile
}

func (c Crossing) answering() (netip.Addr, bool) {
	i := slices.IndexFunc(c.targets, func(a netip.Addr) bool { return c.ping().try(a, smallest) == nil })
	if i < 0 {
		return netip.Addr{}, false
	}
	return c.targets[i], true
}

// Narrower returns the size of the path to the remote if the tunnel shows that it carries less than pathMTU. It is zero otherwise.
func (c Crossing) Narrower(ctx context.Context, pathMTU int) facts.Measured {
	target, answers := c.answering()
	if !answers {
		return facts.Measured{}
	}
	ping, full := c.ping(), c.Tunnel.Full(pathMTU)
	found := ping.search(ctx, target, full, true)
	if found.Size == full || found.Size < leastSearched || ctx.Err() != nil {
		return facts.Measured{}
	}
	// A target that stops during the search looks like a narrow path too.
	err := ping.try(target, found.Size)
	if err != nil {
		return facts.Measured{}
	}
	found.Size += c.Tunnel.Overhead()
	return found
}

// NarrowBySwarm lowers the sizes of the paths in s.Remotes by what a few of a Swarm's overlays carry.
func NarrowBySwarm(ctx context.Context, s *facts.Snapshot) {
	byRemote := map[netip.Addr]Crossing{}
	for _, c := range Crossings(s) {
		if c.Tunnel.VXLAN.Swarm && s.Remotes[c.Remote] != nil && s.Remotes[c.Remote].NoRoute == "" && tunnelAnswers(s, c) {
			byRemote[c.Remote] = c
		}
	}
	var probing sync.WaitGroup
	for _, c := range Sample(slices.Collect(maps.Values(byRemote)), fewSearches) {
		r := s.Remotes[c.Remote]
		probing.Go(func() { r.Carries = r.Carries.Or(c.Narrower(ctx, cmp.Or(r.Carries.Size, r.Route.MTU))) })
	}
	probing.Wait()
}

func tunnelAnswers(s *facts.Snapshot, c Crossing) bool {
	return slices.ContainsFunc(s.Tunnels, func(t facts.TunnelTest) bool {
		return t.Answered && t.Namespace == c.In.Inode && t.Remote == c.Remote
	})
}

// Tunnels sends small pings through other programs' VXLAN devices.
func Tunnels(s *facts.Snapshot) []facts.TunnelTest {
	all := Crossings(s)
	if len(all) > MaxHosts {
		all = Sample(all, MaxHosts)
	}
	errs := InParallel(all, Crossing.pingAny)
	var out []facts.TunnelTest
	for i, c := range all {
		wasSent := errs[i] == nil || errors.Is(errs[i], os.ErrDeadlineExceeded)
		if wasSent {
			out = append(out, facts.TunnelTest{
				Namespace: c.In.Inode,
				Link:      c.Tunnel.Index,
				Remote:    c.Remote,
				Pinged:    c.targets,
				Answered:  errs[i] == nil,
			})
		}
	}
	return out
}

// sender returns the namespace from which to ping through a tunnel: its own if it routes, or else a container on its bridge.
func sender(byInode map[uint64]*facts.Namespace, n *facts.Namespace, tunnel *facts.Link) *facts.Namespace {
	if tunnel.Master == 0 {
		return n
	}
	var best *facts.Namespace
	for _, l := range n.Links {
		c := byInode[l.Peer.Namespace]
		end := c.Link(l.Peer.Index)
		onBridge := l.Master == tunnel.Master && !l.Blocked
		canSend := end != nil && end.Carrier && end.Address().IsValid()
		if onBridge && canSend && c.Role == facts.Container {
			best = c // the last one is not Docker's load balancer
		}
	}
	return best
}

// pingAny returns nil as soon as one of the targets answers. It tries them in turn, four times in all.
func (c Crossing) pingAny() (err error) {
	const tries, gap = 4, 100 * time.Millisecond
	results := make(chan error, tries)
	var done atomic.Bool
	defer done.Store(true)
	for i := range tries {
		time.AfterFunc(time.Duration(i)*gap, func() {
			if !done.Load() {
				results <- c.ping().send(c.targets[i%len(c.targets)], smallest)
			}
		})
	}
	for range tries {
		err = <-results
		if err == nil {
			break
		}
	}
	return err
}
