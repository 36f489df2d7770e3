package rules

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// A loss is live if it was seen within liveFor. It stays a finding for freshFor, or as long as the daemon remembers it if its
// cause is known to be still in place.
const liveFor, freshFor = 2500 * time.Millisecond, 5 * time.Second

// scene is one namespace with losses, as a rule sees it.
type scene struct {
	*facts.Snapshot
	*facts.Losses
	in         *facts.Namespace
	host       bool
	drops      []*facts.KernelDrop // those that the rule claims
	byInode    map[uint64]*facts.Namespace
	containers map[netip.Addr]*facts.Namespace
	r          *report
}

// claims has a test for each rule that judges traced drops. What none claims is unexplained. It is constant once the package is
// initialised.
var claims []func(*facts.KernelDrop) bool

// onLosses registers a rule that is applied to each namespace with losses. claim selects its drops, and may be nil. A rule that
// claims a drop and reports nothing declares it harmless.
func onLosses(claim func(*facts.KernelDrop) bool, apply func(*scene)) struct{} {
	if claim != nil {
		claims = append(claims, claim)
	}
	return register(observed, scenes(claim, apply))
}

// scenes returns a rule that calls apply for each namespace with losses. It skips containers that changed while doctor watched.
func scenes(claim func(*facts.KernelDrop) bool, apply func(*scene)) func(*facts.Snapshot, *report) {
	return func(s *facts.Snapshot, r *report) {
		if s.Evidence == nil || len(s.Evidence.Losses) == 0 {
			return
		}
		byInode, containers := s.ByInode(), containersByAddress(s)
		for _, losses := range s.Evidence.Losses {
			n := byInode[losses.Namespace]
			if n == nil || n.Changing && n.Role == facts.Container {
				continue
			}
			c := &scene{Snapshot: s, Losses: losses, in: n, host: n.Role == facts.Host, byInode: byInode, containers: containers, r: r}
			if claim != nil {
				c.drops = c.claimedDrops(claim)
			}
			apply(c)
		}
	}
}

// containersByAddress indexes the containers by their global addresses. It leaves out addresses that the host has too.
func containersByAddress(s *facts.Snapshot) map[netip.Addr]*facts.Namespace {
	containers := map[netip.Addr]*facts.Namespace{}
	for _, n := range s.Inner {
		if n.Role != facts.Container {
			continue
		}
		for _, a := range n.Addresses() {
			if s.Host.Owner(a) == nil {
				containers[a] = n
			}
		}
	}
	return containers
}

// claimedDrops returns the drops that claim selects, if their devices still exist. A device that is gone belonged to a container
// that has stopped.
func (c *scene) claimedDrops(claim func(*facts.KernelDrop) bool) (drops []*facts.KernelDrop) {
	for i := range c.Drops {
		d := &c.Drops[i]
		if claim(d) && c.has(d.Device) && c.has(d.Ingress) && c.has(d.Route) {
			drops = append(drops, d)
		}
	}
	return drops
}

func (c *scene) has(device int) bool { return device == 0 || c.in.Link(device) != nil }

// reason claims the drops with one of the reasons.
func reason(names ...string) func(*facts.KernelDrop) bool {
	return func(d *facts.KernelDrop) bool { return slices.Contains(names, d.Reason) }
}

// unspecifiedIn reports whether a drop has no reason, and its function has one of the words in its name.
func unspecifiedIn(d *facts.KernelDrop, words ...string) bool {
	return d.Reason == kerneldrops.Unspecified && slices.ContainsFunc(words, func(w string) bool { return strings.Contains(d.Function, w) })
}

// batch is the traced drops that make one finding. The flow with the most comes first.
type batch []*facts.KernelDrop

// batches groups the claimed drops by a key, in the order of their first flows. It leaves out those with the zero key, and groups
// of less than least packets, unless they have stalled a connection.
func batches[K comparable](c *scene, least uint64, key func(*facts.KernelDrop) K) iter.Seq2[K, batch] {
	var groups ordered[K, *facts.KernelDrop]
	var zero K
	for _, d := range c.drops {
		if k := key(d); k != zero {
			groups.add(k, d)
		}
	}
	return func(yield func(K, batch) bool) {
		for k, b := range groups.all {
			if (batch(b).count() >= least || c.stalls(b)) && !yield(k, b) {
				return
			}
		}
	}
}

// byCause is batches with a cause as the key.
func (c *scene) byCause(least uint64, fault func(*facts.KernelDrop) cause.Cause) iter.Seq2[cause.Cause, batch] {
	return func(yield func(cause.Cause, batch) bool) {
		for _, b := range batches(c, least, func(d *facts.KernelDrop) string { return fault(d).Key() }) {
			if !yield(fault(b[0]), b) {
				return
			}
		}
	}
}

// stalls reports whether drops belong to a connection that keeps timing out. Its sender backs off, so they are few.
func (c *scene) stalls(b batch) bool {
	return slices.ContainsFunc(c.Evidence.Losses, func(l *facts.Losses) bool {
		return slices.ContainsFunc(l.Stalls, func(s facts.Stall) bool {
			keepsFailing := s.Tries >= 2 && s.Working == 0 && !s.Inbound
			return keepsFailing && slices.ContainsFunc(b, func(d *facts.KernelDrop) bool { return belongs(d, s) })
		})
	})
}

func belongs(d *facts.KernelDrop, s facts.Stall) bool {
	sameRemote := d.Source == s.Remote || d.Destination == s.Remote
	samePort := slices.Contains(s.Ports, d.Port) || slices.Contains(s.Ports, d.SourcePort)
	return d.Protocol == unix.IPPROTO_TCP && sameRemote && samePort
}

func (b batch) count() (n uint64) {
	for _, d := range b {
		n += d.Count
	}
	return n
}

func (b batch) last() time.Time {
	return slices.MaxFunc(b, func(x, y *facts.KernelDrop) int { return x.Last.Compare(y.Last) }).Last
}

func (b batch) span() time.Duration {
	return b.last().Sub(slices.MinFunc(b, func(x, y *facts.KernelDrop) int { return x.First.Compare(y.First) }).First)
}

func (c *scene) age(b batch) time.Duration { return c.Evidence.Ended.Sub(b.last()) }

// weigh returns the severity of drops, or "" if they are over. stands says that their cause is known to be still in place.
func (c *scene) weigh(b batch, stands bool) string {
	switch age := c.age(b); {
	case age <= liveFor, stands && c.stalls(b): // a sender that has backed off still waits
		return api.WeightLoss
	case age <= freshFor || stands:
		return api.WeightRisk
	}
	return ""
}

// rise returns the sum of the counters with these names.
func (c *scene) rise(names ...string) (sum facts.Rise) {
	for _, r := range c.Rises {
		if !slices.Contains(names, r.Name) {
			continue
		}
		sum.Recent, sum.Live, sum.Before = sum.Recent.Plus(r.Recent), sum.Live.Plus(r.Live), sum.Before.Plus(r.Before)
		sum.Counter = r.Counter
		if r.Until.After(sum.Until) {
			sum.Until = r.Until
		}
		if sum.Since.IsZero() || !r.Since.IsZero() && r.Since.Before(sum.Since) {
			sum.Since = r.Since
		}
	}
	return sum
}

// untraced is rise for the rules that prefer traced drops. It returns zero if the kernel's drops were traced.
func (c *scene) untraced(names ...string) facts.Rise {
	if c.Evidence.Untraced == "" {
		return facts.Rise{}
	}
	return c.rise(names...)
}

// threshold separates a fault from the losses that load alone causes.
type threshold struct {
	least uint64
	share float64
}

func (t threshold) reached(s facts.Share) bool {
	return s.Count >= max(1, t.least) && s.Ratio() >= t.share
}

// weighRise is weigh for a counter.
func (c *scene) weighRise(r facts.Rise, t threshold, stands bool) string {
	switch recent := t.reached(r.Recent); {
	case t.reached(r.Live), recent && r.Live.Count > 0:
		return api.WeightLoss
	case recent && (stands || c.Evidence.Ended.Sub(r.Until) <= freshFor):
		return api.WeightRisk
	}
	return ""
}

// add reports a loss in the scene's namespace, unless weight is "" or an earlier rule has found the cause. b may be empty.
// The severity is the lower of weight and that of the table.
func (c *scene) add(weight string, found cause.Cause, b batch, subjects ...string) {
	if weight == "" {
		return
	}
	common := args{"enter": inside(c.in), "over": weight != api.WeightLoss}
	if len(b) > 0 {
		common["packets"] = c.packets(b)
	}
	if !c.host {
		common["where"] = c.title(c.in)
	}
	f := found.With(common).Finding()
	f.Weight, f.Subjects = milder(f.Weight, weight), append(c.subjects(b), subjects...)
	if c.in.Role == facts.Network {
		f.Network = c.in.Name
	}
	if c.locates(f, b) {
		return
	}
	if slices.ContainsFunc(b, c.tunnelled) && c.r.explained(cause.CheckOf(f), cause.VXLANPort) {
		return
	}
	if names := c.tunnelNames(b); len(names) > 0 { // the probes could only tell that the tunnel is silent.
		c.r.Findings = slices.DeleteFunc(c.r.Findings, func(other *overlaydv1.Finding) bool {
			is := cause.HasCheck(other, cause.TunnelSilent) && about(other, names...)
			if is {
				f.Explains = []string{other.Check}
			}
			if is && other.Weight == api.WeightLoss {
				f.Weight = other.Weight
			}
			return is
		})
	}
	c.r.Findings = append(c.r.Findings, f)
}

// tunnelNames returns the subjects by which a finding about a tunnel would name the place of some drops: the addresses of VXLAN
// datagrams, or the device whose inner packets they are.
func (c *scene) tunnelNames(b batch) (out []string) {
	for _, d := range b {
		if c.tunnelled(d) {
			out = append(out, d.Source.String(), d.Destination.String())
		}
		for _, l := range c.in.Tunnels() {
			if l.Index == d.Device || l.Index == d.Ingress {
				out = append(out, tunnel{l, c.in}.String())
			}
		}
	}
	return out
}

// locates attaches a finding to the symptoms between overlayd and the peers whose packets were dropped, and reports whether there
// are any. A symptom without a cause on this host gets this one.
func (c *scene) locates(f *overlaydv1.Finding, b batch) (found bool) {
	if !c.host {
		return false
	}
	causes := []string{merge.Local, merge.LocalLoss, merge.LocalControl, merge.LocalSize}
	better := map[string]string{
		merge.Filtered: merge.Local, merge.Unreachable: merge.Local, merge.Closed: merge.Local, merge.Eaten: merge.Local,
		merge.Loss: merge.LocalLoss, merge.Control: merge.LocalControl, merge.Gossip: merge.LocalControl, merge.BlackHole: merge.LocalSize,
	}
	var located []*peerv1.Symptom
	for _, s := range c.r.Symptoms {
		if !slices.ContainsFunc(b, func(d *facts.KernelDrop) bool { return c.peerOf(d).String() == s.Address }) {
			continue
		}
		if slices.Contains(causes, s.Kind) {
			return true
		}
		if kind := better[s.Kind]; kind != "" && slices.ContainsFunc(b, c.own) {
			local := proto.CloneOf(f)
			local.Weight, local.Check, local.Effect = s.Finding.GetWeight(), s.Finding.GetCheck(), s.Finding.GetEffect()
			local.Explains = []string{f.Check}
			located = append(located, &peerv1.Symptom{Kind: kind, Peer: s.Peer, Address: s.Address, Heard: s.Heard, Finding: local})
		}
	}
	c.r.Symptoms = append(c.r.Symptoms, located...)
	return len(located) > 0
}

// peerOf returns the peer of overlayd that has sent a packet or should get it, or the invalid address.
func (c *scene) peerOf(d *facts.KernelDrop) netip.Addr {
	if !c.host {
		return netip.Addr{}
	}
	return cmp.Or(peerAt(c.Daemon, d.Source), peerAt(c.Daemon, d.Destination))
}

// peerAt returns the peer that has an address, or the invalid address. d may be nil.
func peerAt(d *facts.Daemon, a netip.Addr) netip.Addr {
	if d == nil || !a.IsValid() {
		return netip.Addr{}
	}
	if _, is := d.Nodes[a]; is {
		return a
	}
	for i := range d.Paths {
		if p := &d.Paths[i]; p.Peer == a || slices.ContainsFunc(p.Candidates, func(x vtep.CandidateStatus) bool { return x.Remote == a }) {
			return p.Peer
		}
	}
	return netip.Addr{}
}

// ownPort reports whether overlayd uses a port on the host.
func (c *scene) ownPort(port uint16) bool {
	if c.Daemon == nil || !c.host || port == 0 {
		return false
	}
	for _, n := range c.Daemon.Nodes {
		if port == n.ControlPort || port == n.GossipPort {
			return true
		}
	}
	return port == c.Daemon.Port
}

// own reports whether a packet is overlayd's traffic with a peer.
func (c *scene) own(d *facts.KernelDrop) bool {
	return (c.ownPort(d.Port) || c.ownPort(d.SourcePort)) && c.peerOf(d).IsValid()
}

// tunnelled reports whether a packet belongs to the underlay of another program's VXLAN device.
func (c *scene) tunnelled(d *facts.KernelDrop) bool {
	usesPort := func(t tunnel) bool { return t.VXLAN.Port == d.Port }
	return c.host && d.Protocol == unix.IPPROTO_UDP && slices.ContainsFunc(allTunnels(c.Snapshot), usesPort)
}
