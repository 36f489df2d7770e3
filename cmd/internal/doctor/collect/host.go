package collect

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/pathprobe"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/cmd/internal/doctor/evidence"
	"github.com/overlayd/overlayd/cmd/internal/doctor/locate"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/vtep/link"
)

// Options are what the caller knows of the host.
type Options struct {
	Engines   engines.Host
	Networks  map[string]string // the names of overlayd's networks, by the names of their bridge namespaces
	Endpoints map[string]string // the names of overlayd's endpoints, by MAC address
	Monitor   *evidence.Monitor // remembers earlier losses; nil = there is none

	Watch     time.Duration                // how long to watch the attempts of containers; at least window
	Unwatched string                       // if set, why they are not watched
	Container string                       // the only container whose attempts count; "" = all
	Published map[string][]facts.Published // the ports of overlayd's endpoints, by MAC address
	Explain   locate.Explainer             // may be nil
}

// window is how long Full watches the host at least.
const window = time.Second

// Quick returns a snapshot with the host's devices and routes. It takes milliseconds, and sends nothing.
func Quick() (*facts.Snapshot, error) {
	host, err := scan.Host()
	if err != nil {
		return nil, err
	}
	return &facts.Snapshot{Time: time.Now(), Host: *host}, nil
}

// Details adds to a quick snapshot what names a cause and its fix: the firewall, and the host's configuration files.
func Details(s *facts.Snapshot) {
	var err error
	s.Host.Firewall, err = firewall.Read(nil)
	switch {
	case errors.Is(err, os.ErrPermission):
		s.Skip("Left out without root: firewall and NAT rules, MSS clamps, containers, the VXLAN devices of a Swarm, " +
			"who fills the conntrack table, and probes by TCP.")
	case err != nil:
		s.Skip("Left out: firewall and NAT rules: %v.", err)
	}
	s.Files, s.IPsec, s.SNAT = fix.Copy(fix.Host()), ipsecPolicies(), snatRules(&s.Host)
	for _, name := range link.FilterBySource() {
		if l := s.Host.Named(name); l != nil {
			l.StrictRPF = true
		}
	}
	readARPIgnore(&s.Host)
	scan.ReadShapers(&s.Host)
	s.BridgeNetfilter = sysctl.Get("net/bridge/bridge-nf-call-iptables") // it is missing without br_netfilter
}

// readARPIgnore marks the veths on which the host answers no ARP request.
func readARPIgnore(host *facts.Namespace) {
	const never = 8
	all := sysctl.Int("net/ipv4/conf/all/arp_ignore")
	for i := range host.Links {
		l := &host.Links[i]
		if l.Kind != "veth" || !l.Address().Addr().Is4() {
			continue
		}
		own := sysctl.Int("net/ipv4/conf/" + l.Name + "/arp_ignore")
		switch {
		case max(all, own) != never: // the larger value counts
		case all == never:
			l.NoARPBy = "all"
		default:
			l.NoARPBy = l.Name
		}
	}
}

// Full returns everything that can be collected without the daemon. It watches the host and its containers, traces the attempts
// that fail, and probes the remotes of other programs' VXLAN devices.
func Full(ctx context.Context, o Options) (*facts.Snapshot, error) {
	begin, before := time.Now(), hostfacts.Read()
	starts := scan.FollowStarts()
	host, inner, err := Scan(o)
	if err != nil {
		return nil, err
	}
	s := &facts.Snapshot{Tested: begin, Host: *host, Inner: inner}
	watch := evidence.Begin
	if o.Monitor != nil {
		watch = o.Monitor.Begin
	}
	readEngines(ctx, o, s)
	scan.Name(s.Containers, inner)
	attempts, err := beginAttempts(o, s, starts)
	if err != nil {
		return nil, err
	}
	losses := watch(evidence.Of(slices.Concat(s.Namespaces(), attempts.unattached)))
	Details(s)
	s.Diversions = diversions(&s.Host)
	var (
		work       sync.WaitGroup
		swarmErr   error
		duplicates []hostfacts.Duplicate
	)
	work.Go(func() { swarmErr = readSwarm(ctx, o.Engines.Docker, s) })
	work.Go(func() { s.Remotes = pathprobe.Remotes(ctx, s) })
	work.Go(func() { s.Tunnels = pathprobe.Tunnels(s) })
	work.Go(func() { duplicates = findDuplicates(ctx, &s.Host) })
	work.Go(func() { s.OneWay = oneWayFlows() })
	work.Go(func() { readFirewalls(inner) })
	attempts.watch(ctx)
	loop.Sleep(ctx, window-time.Since(begin))
	work.Wait()
	if swarmErr != nil {
		s.Skip("Left out: the addresses of a Swarm, because Docker does not answer: %v.", swarmErr)
	}
	s.Evidence = losses.End(ctx)
	attempts.list(ctx)
	work.Go(func() { reopen(s) })
	err = attempts.finish(ctx)
	work.Wait()
	if err != nil {
		return nil, err
	}
	s.Matches = matches(s)
	pathprobe.NarrowBySwarm(ctx, s) // afterwards, because the kernel counts a ping that does not fit as a loss
	if host, inner, err := Scan(o); err == nil {
		markChanging(s.Namespaces(), append(inner, host))
	}
	s.Tables = hostfacts.Read()
	s.Tables.Lost, s.Tables.Duplicates, s.Tables.Tracking.Predictable = s.Tables.Since(&before), duplicates, hostfacts.Predictable()
	Flows(s)
	s.Time = time.Now()
	return s, ctx.Err()
}

// findDuplicates probes for the address of the uplink, and for those from which tunnels send.
func findDuplicates(ctx context.Context, host *facts.Namespace) (out []hostfacts.Duplicate) {
	var addresses []netip.Addr
	if r := host.Default(); r != nil {
		addresses = append(addresses, host.Link(r.Link).Address().Addr())
	}
	for _, l := range host.Tunnels() {
		if !slices.Contains(addresses, l.VXLAN.Local) && len(addresses) < 3 { // each takes half a second
			addresses = append(addresses, l.VXLAN.Local)
		}
	}
	for _, a := range addresses {
		if d, _ := hostfacts.FindDuplicate(ctx, a); d != nil { // it needs root
			out = append(out, *d)
		}
	}
	return out
}
