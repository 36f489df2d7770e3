package peers

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

const (
	icmpErrorAge = 30 * time.Second // how long an ICMP error about a peer is reported
	filterEvery  = 10 * time.Second // how often the counter of rp_filter is read
	filterAge    = time.Minute      // how long drops by rp_filter explain why a peer is silent
	silentAfter  = 8 * time.Second  // without a datagram, a peer counts as silent
)

// Status is one remote VTEP.
type Status struct {
	Address     netip.Addr // identifies the VTEP
	Remote      netip.Addr // outer destination address
	Local       netip.Addr // outer source towards it
	Device      string     // underlay device towards it
	UnderlayMTU mtu.UnderlayMTU
	PathMTU     mtu.PathMTU
	Learned     string         // source of the path MTU: LearnedRoute or LearnedProbe
	Overhead    int            // bytes of encapsulation towards it
	OverlayMTU  mtu.OverlayMTU // largest overlay MTU that fits the path
	Networks    []string
	Heard       time.Time  // when the last datagram came from it; zero if none has
	Problem     string     // why it is unreachable; "" if no problem is known
	ICMPError   unix.Errno // that Problem describes; 0 = none
	Filtered    bool       // Problem is an rp_filter drop on this host
	Candidates  []CandidateStatus
	Loss        pathmtu.Loss
	SlowPath    slowpath.Reason // why its traffic takes the slow path on this host
	SlowFrames  slowpath.Counts // its share of what the BPF programs have counted

	Port   uint16     // outer destination port, if either end is behind NAT; otherwise 0
	Relay  netip.Addr // identifies the relay at Remote, whose header UnderlayMTU and PathMTU leave out; invalid = the path is direct
	Why    string     // why the path is relayed or takes TLS, or how it passes NAT; "" for other paths
	Splits bool       // datagrams that exceed the path are split, so OverlayMTU is at least 1280, and includes a relay's header
	// TLS says that the datagrams take the TLS connection to the relay, or else to the peer. The addresses and sizes are those of the
	// UDP path that it stands in for. Without one, Remote may be unspecified.
	TLS bool
}

// How a path MTU was learned.
const (
	LearnedRoute = "route" // taken from the route
	LearnedProbe = "probe" // the VTEP has acknowledged a datagram of this size
)

// StateNotProbed is the state of a candidate where path probes are off.
const StateNotProbed = "not probed"

// PathStatus is how one remote VTEP is reached.
type PathStatus struct {
	Peer        netip.Addr // identifies the VTEP: see Node
	Remote      netip.Addr // outer destination address
	Local       netip.Addr // outer source address
	Device      string     // underlay device towards it
	UnderlayMTU mtu.UnderlayMTU
	PathMTU     mtu.PathMTU
	Learned     string     // LearnedRoute or LearnedProbe
	LearnedAt   time.Time  // when it was learned or last confirmed; zero = unknown
	Settled     bool       // the path MTU search has ended
	Since       time.Time  // when Remote was chosen; zero when that is not known
	Overhead    []mtu.Term // outermost header first
	OverlayMTU  mtu.OverlayMTU
	MSSv4       mtu.MSS // of TCP over IPv4 in the overlay
	MSSv6       mtu.MSS // of TCP over IPv6 in the overlay
	BlackHoles  uint64  // times that a confirmed path MTU has shrunk without notice
	Moves       uint64  // times that another candidate was chosen after the first
	Candidates  []CandidateStatus
	Networks    []string             // networks shared with this host; may be empty for a configured node
	Problem     string               // why it is unreachable; "" if no problem is known
	ICMPError   unix.Errno           // that Problem describes; 0 = none
	Tests       []pathmtu.TestResult // of the last TestPaths
	Sent        uint64               // bytes of inner frames that were sent there
	Loss        pathmtu.Loss
	Heard       time.Time // when its last probe or acknowledgement came; zero = never
	Busy        bool      // unicast frames went there in the last few seconds; false without path probes

	Port   uint16 // these five are as in Status
	Relay  netip.Addr
	Why    string
	Splits bool
	TLS    bool
}

// CandidateStatus is one underlay address of a remote VTEP.
type CandidateStatus struct {
	Remote  netip.Addr
	Local   netip.Addr    // outer source address; invalid without a route
	Origin  string        // "stated" (configured), "observed": its probes came from there, "relay" or "tls"
	State   string        // "reachable", "unanswered", "lost", "no route" or StateNotProbed
	RTT     time.Duration // minimum of the recent samples; 0 = unknown
	PathMTU mtu.PathMTU
	SeenAs  netip.Addr // source of this host's probes as the peer sees it; invalid = unknown
	Chosen  bool
	Why     string     // why it is not chosen, or what is wrong with it
	Untold  bool       // its path is narrower than the route, and no ICMP error says so
	Asked   int        // probes of confirmed sizes in the last minute
	Lost    int        // unacknowledged probes among them
	Port    uint16     // of a peer behind NAT; otherwise 0
	Relay   netip.Addr // identifies the relay, which is at Remote; invalid = the path is direct
}

// Peers returns the status of every peer that is in a network, sorted by name.
func (t *Table) Peers() []Status {
	t.mu.Lock()
	t.filter.update(time.Now()) // doctor needs the newest drops, even while the probes still count as answered
	t.mu.Unlock()
	all := t.statuses(t.proberStatus())
	for i := range all {
		t.addSlowPath(&all[i])
	}
	return all
}

func (t *Table) statuses(probed map[netip.Addr]*pathmtu.PeerStatus) (out []Status) {
	t.cfg.Fast.Count()
	t.mu.Lock()
	defer t.mu.Unlock()
	unprobed := StateNotProbed
	if t.Prober != nil {
		unprobed = pathmtu.StateUnanswered.String() // not probed yet
	}
	errs := map[netip.Addr]underlay.PeerError{}
	for _, e := range t.host.endpoints {
		maps.Copy(errs, e.PeerErrors())
	}
	members := t.find(t.members()...)
	slices.SortFunc(members, func(a, b *peer) int { return a.status.Address.Compare(b.status.Address) })
	out = slices.Grow(out, len(members))
	for _, p := range members {
		s := p.status
		s.Networks = p.networkNames()
		if at := probed[s.Address]; at != nil {
			s.Candidates, s.Loss, s.Why = candidatesOf(at), at.Loss, at.Why
		} else {
			s.Candidates = []CandidateStatus{{
				Remote: s.Remote, Local: s.Local, Origin: pathmtu.OriginStated.String(), State: unprobed, PathMTU: s.PathMTU, Chosen: true,
			}}
		}
		if heard := t.cfg.Tables.VTEP(p.id).Heard(); heard != 0 {
			s.Heard = t.cfg.Start.Add(time.Duration(heard))
		}
		if e, ok := errs[s.Remote]; ok && !s.TLS && s.Problem == "" && time.Since(e.Time) < icmpErrorAge && e.Time.After(s.Heard) {
			s.Problem, s.ICMPError = icmpProblem(e.Err), e.Err
		}
		out = append(out, s)
	}
	t.explainSilence(out)
	return out
}

// networkNames lists the networks of a peer in the order in which they were added.
func (p *peer) networkNames() []string {
	networks := make([]*network, 0, len(p.networks))
	for n := range p.networks {
		networks = append(networks, n)
	}
	slices.SortFunc(networks, func(a, b *network) int { return a.order - b.order })
	names := make([]string, len(networks))
	for i, n := range networks {
		names[i] = n.Name
	}
	return names
}

// explainSilence names rp_filter as the problem of silent peers, if it has dropped packets lately. Its counter is expensive to read.
// A peer that answers probes is only idle, so a reading within filterEvery is enough for it.
func (t *Table) explainSilence(all []Status) {
	now := time.Now()
	silent := func(s Status) bool {
		return s.Problem == "" && !s.TLS && s.Remote.Is4() && now.Sub(s.Heard) > silentAfter
	}
	answers := func(c CandidateStatus) bool { return c.Chosen && c.State == pathmtu.StateReachable.String() }
	cutOff := func(s Status) bool { return silent(s) && !slices.ContainsFunc(s.Candidates, answers) }
	if now.Sub(t.filter.read) >= filterEvery || slices.ContainsFunc(all, cutOff) {
		t.filter.update(now)
	}
	problem := t.filterProblem(now)
	if problem == "" {
		return
	}
	for i := range all {
		if silent(all[i]) {
			all[i].Problem, all[i].Filtered = problem, true
		}
	}
}

// Paths returns the path to every peer that is probed or in a network, sorted by name.
func (t *Table) Paths() []PathStatus {
	probed := t.proberStatus()
	members := t.statuses(probed)
	all := make(map[netip.Addr]*Status, len(members))
	for i := range members {
		all[members[i].Address] = &members[i]
	}
	for name, s := range probed {
		if all[name] == nil {
			all[name] = &Status{
				Address: name, Remote: s.Remote, Local: s.Local, Device: s.Device, UnderlayMTU: s.Underlay, PathMTU: s.Path,
				Learned: s.Learned.String(), Candidates: candidatesOf(s), Port: s.Port, Relay: s.Relay, Why: s.Why, Splits: s.Splits,
				TLS: s.TLS,
			}
		}
	}
	out := make([]PathStatus, 0, len(all))
	for _, name := range slices.SortedFunc(maps.Keys(all), netip.Addr.Compare) {
		p := pathOf(all[name])
		p.Settled = t.Prober == nil
		if s := probed[name]; s != nil {
			p.Settled, p.LearnedAt, p.Since = s.Settled, s.LearnedAt, s.Since
			p.BlackHoles, p.Moves, p.Tests = s.BlackHoles, s.Moves, s.Tests
			p.Loss, p.Heard, p.Busy = s.Loss, s.Heard, s.Busy
		}
		if id, ok := t.ID(name); ok {
			p.Sent = t.cfg.Tables.VTEP(id).SentBytes()
		}
		out = append(out, p)
	}
	return out
}

func (t *Table) proberStatus() map[netip.Addr]*pathmtu.PeerStatus {
	if t.Prober == nil {
		return nil
	}
	list := t.Prober.Status()
	all := make(map[netip.Addr]*pathmtu.PeerStatus, len(list))
	for i := range list {
		all[list[i].Peer] = &list[i]
	}
	return all
}

// pathOf derives a PathStatus from a Status.
func pathOf(s *Status) PathStatus {
	p := PathStatus{
		Peer: s.Address, Remote: s.Remote, Local: s.Local, Device: s.Device, UnderlayMTU: s.UnderlayMTU, PathMTU: s.PathMTU,
		Learned: s.Learned, Candidates: s.Candidates, Networks: s.Networks, Problem: s.Problem, ICMPError: s.ICMPError,
		Port: s.Port, Relay: s.Relay, Why: s.Why, Splits: s.Splits, TLS: s.TLS,
	}
	if addr.IsPlaceholder(s.Remote) { // a missing path has no sizes
		p.PathMTU, p.Problem = 0, errNoPath.Error()
		return p
	}
	family := mtu.FamilyOf(s.Remote)
	p.Overhead = mtu.Terms(family, 0)
	whole, err := mtu.OverlayOf(s.PathMTU, family)
	if err != nil {
		p.Problem = cmp.Or(p.Problem, err.Error())
		return p
	}
	p.MSSv4, p.MSSv6 = mtu.MSSOf(whole, mtu.IPv4), mtu.MSSOf(whole, mtu.IPv6)
	p.OverlayMTU = mtu.OverlayMTU(size{withRelayHeader(s.PathMTU, s.Relay), family, s.Splits}.room(false))
	return p
}

// BehindNAT reports whether the peer is a node behind NAT.
func (p *PathStatus) BehindNAT() bool { return addr.IsPlaceholder(p.Peer) }

// Fitting returns OverlayMTU, or what takes its place on an encrypted network.
func (p *PathStatus) Fitting(encrypted bool) mtu.OverlayMTU {
	if !encrypted || p.OverlayMTU == 0 {
		return p.OverlayMTU
	}
	if p.Splits {
		return max(p.OverlayMTU-mtu.SealLen, mtu.MinIPv6)
	}
	return p.OverlayMTU - mtu.SealLen
}

// Unsplit returns the largest inner IP packet of an unencrypted network that passes in one piece.
func (p *PathStatus) Unsplit() mtu.OverlayMTU {
	return mtu.OverlayMTU(max(0, int(p.PathMTU)-mtu.Overhead(mtu.FamilyOf(p.Remote), 0)))
}

func candidatesOf(s *pathmtu.PeerStatus) []CandidateStatus {
	out := make([]CandidateStatus, 0, len(s.Candidates))
	for _, c := range s.Candidates {
		if addr.IsPlaceholder(c.Remote) && c.Origin == pathmtu.OriginStated && !c.Chosen { // it only stands in while there is no path
			continue
		}
		if c.Chosen && c.Relay.IsValid() && c.State == pathmtu.StateNoRoute { // the relay itself no longer answers
			c.State = pathmtu.StateLost
		}
		out = append(out, CandidateStatus{
			Remote: c.Remote, Local: c.Local, Origin: c.Origin.String(), State: c.State.String(), RTT: c.RTT,
			PathMTU: c.Path, SeenAs: c.SeenAs, Chosen: c.Chosen, Why: c.Why, Untold: c.Untold,
			Asked: c.Asked, Lost: c.Lost, Port: c.Port, Relay: c.Relay,
		})
	}
	return out
}

// icmpProblem describes an ICMP error received for VXLAN datagrams.
func icmpProblem(err unix.Errno) string {
	switch err {
	case unix.ECONNREFUSED:
		return "nothing listens on its VXLAN port: check that overlayd or another VTEP runs there"
	case unix.EHOSTUNREACH, unix.ENETUNREACH:
		return "its firewall or a router reports that it is unreachable: " + err.Error()
	case unix.EMSGSIZE:
		return "a router reports that datagrams are too big for the path"
	case unix.EACCES, unix.EPERM:
		return "a firewall on the way refuses the datagrams"
	}
	return "ICMP error for datagrams to it: " + err.Error()
}

// rpFilter watches how many packets the kernel drops by rp_filter.
type rpFilter struct {
	count      uint64
	read, rose time.Time
}

// update reads the counter.
func (f *rpFilter) update(now time.Time) {
	n := link.FilteredBySource()
	if !f.read.IsZero() && n > f.count {
		f.rose = now
	}
	f.read, f.count = now, n
}

// filterProblem names the devices at which the kernel may be dropping packets by rp_filter, or returns "".
func (t *Table) filterProblem(now time.Time) string {
	if now.Sub(t.filter.rose) >= filterAge {
		return ""
	}
	devices := slices.DeleteFunc(link.FilterBySource(), t.host.isTAP)
	if len(devices) == 0 {
		return ""
	}
	return fmt.Sprintf("nothing comes from it, and this host drops packets by rp_filter, because the route back to "+
		"their source uses another device: run `sysctl net.ipv4.conf.DEVICE.rp_filter=2` for the device where they "+
		"arrive (%s) and put that in /etc/sysctl.d, or make the routes symmetric", strings.Join(devices, ", "))
}
