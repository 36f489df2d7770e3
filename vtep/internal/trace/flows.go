package trace

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
)

const (
	flowLease  = 15 * time.Second // how long sampling continues after the last request
	flowTick   = 50 * time.Millisecond
	flowWindow = 4 * time.Second // averaging window for rates
	flowIdle   = time.Minute     // idle timeout of a flow
	maxFlows   = 8192            // further ones are left out
)

// Flow is the traffic from one address to another on a network.
type Flow struct {
	flowKey
	Sealed bool
	Rate   float64 // bytes a second
	Drops  int
	Reason forward.DropReason // of the last drop

	bytes float64 // in this window
	seen  time.Time
}

type flowKey struct {
	Network        string
	Client, Server netip.Addr
	Protocol       uint8 // 0 = ARP
	Port           uint16
	Reply          bool
}

// Flows samples the traffic of local containers on demand, without involving the packet path.
type Flows struct {
	host *Host
	wake loop.Signal

	mu     sync.Mutex
	asked  time.Time
	flows  map[flowKey]*Flow
	window time.Time // when it began
	drop   uint64    // sequence number of the last drop that was read
}

// NewFlows returns a Flows that is idle until Run and List are called.
func NewFlows(h *Host) *Flows { return &Flows{host: h, wake: loop.NewSignal()} }

// List returns the flows, those with drops and the largest first. The first call returns none.
func (f *Flows) List() (out []Flow) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked = time.Now()
	f.wake.Notify()
	for _, flow := range f.flows {
		out = append(out, *flow)
	}
	slices.SortFunc(out, func(a, b Flow) int { return cmp.Or(cmp.Compare(b.Drops, a.Drops), cmp.Compare(b.Rate, a.Rate)) })
	return out
}

// Run samples on demand until ctx ends.
func (f *Flows) Run(ctx context.Context) {
	samplers := map[*sandbox.Sandbox]*sampler{}
	defer f.follow(samplers, nil)
	loop.Run(ctx, f.wake, func() time.Duration {
		if !f.begin(time.Now()) {
			f.follow(samplers, nil)
			return loop.Idle
		}
		networks := f.host.Networks()
		f.follow(samplers, networks)
		for _, n := range networks {
			f.read(n, samplers[n.Sandbox])
		}
		for _, d := range f.host.Samples.After(f.drop) {
			frame, _ := frameOf(&d)
			f.drop = d.Seq
			if d.Network != "" && d.Reason != forward.DestinationLocal {
				f.count(d.Network, d.Sealed, frame, func(flow *Flow) { flow.Drops, flow.Reason = flow.Drops+1, d.Reason })
			}
		}
		return flowTick
	})
}

// begin reports whether sampling is requested, and closes the window if it has elapsed.
func (f *Flows) begin(now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch took := now.Sub(f.window); {
	case now.Sub(f.asked) > flowLease:
		f.flows = nil
	case f.flows == nil:
		f.flows, f.window, f.drop = map[flowKey]*Flow{}, now, f.host.lastDrop()
	case took >= flowWindow:
		f.window = now
		maps.DeleteFunc(f.flows, func(_ flowKey, flow *Flow) bool {
			flow.Rate, flow.bytes = flow.bytes/took.Seconds(), 0
			return now.Sub(flow.seen) > flowIdle
		})
	}
	return f.flows != nil
}

// follow opens and closes samplers as networks come and go. One that cannot be opened is nil.
func (f *Flows) follow(samplers map[*sandbox.Sandbox]*sampler, networks []Network) {
	gone := maps.Clone(samplers)
	for _, n := range networks {
		delete(gone, n.Sandbox)
		if _, tried := samplers[n.Sandbox]; n.Sandbox != nil && !tried {
			samplers[n.Sandbox] = nil
			if err := n.Sandbox.Do(func() (err error) { samplers[n.Sandbox], err = openSampler(); return err }); err != nil {
				f.host.Log.Warn("cannot sample packets for the live page", "network", n.Tables.Name, "error", err)
			}
		}
	}
	for box, s := range gone {
		s.close()
		delete(samplers, box)
	}
}

// read counts the unicast frames of local senders. The others are counted on their own hosts.
func (f *Flows) read(n Network, s *sampler) {
	samples, weight := s.read()
	if len(samples) == 0 {
		return
	}
	local := map[addr.MAC]bool{}
	for _, i := range n.Sandbox.All() {
		local[i.MAC] = true
	}
	for _, one := range samples {
		if e := header.Ethernet(one.frame[:]); local[e.Src()] && !e.Dst().IsMulticast() && e.EtherType() != header.EtherTypeARP {
			f.count(n.Tables.Name, n.Tables.Sealed, e, func(flow *Flow) { flow.bytes += weight * float64(one.length-header.EthernetLen) })
		}
	}
}

func (f *Flows) count(network string, sealed bool, frame []byte, add func(*Flow)) {
	k, ok := flowOf(frame)
	k.Network = network
	f.mu.Lock()
	defer f.mu.Unlock()
	if ok && f.flows[k] == nil && len(f.flows) < maxFlows {
		f.flows[k] = &Flow{flowKey: k}
	}
	if flow := f.flows[k]; ok && flow != nil {
		flow.seen, flow.Sealed = time.Now(), flow.Sealed || sealed
		add(flow)
	}
}

// flowOf extracts the flow key of a unicast frame. It assumes that the server has the lower port.
func flowOf(frame []byte) (k flowKey, ok bool) {
	var b [sampleLen]byte // zero-pads a short frame
	copy(b[:], frame)
	var upper []byte
	switch packet := b[header.EthernetLen:]; header.Ethernet(b[:]).EtherType() {
	case header.EtherTypeARP:
		k.Client, k.Server = header.ARP(packet).SenderIP(), header.ARP(packet).TargetIP()
	case header.EtherTypeIPv4:
		ip := header.IPv4(packet)
		k.Client, k.Server, k.Protocol = ip.Src(), ip.Dst(), ip.Protocol()
		if ip.FragmentOffset() == 0 {
			upper = packet[ip.HeaderLen():]
		}
	case header.EtherTypeIPv6:
		ip := header.IPv6(packet)
		k.Client, k.Server, k.Protocol, upper = ip.Src(), ip.Dst(), ip.NextHeader(), packet[header.IPv6Len:]
	}
	switch u := header.UDP(upper); {
	case upper == nil:
	case k.Protocol == header.ProtoTCP, k.Protocol == header.ProtoUDP:
		k.Port, k.Reply = min(u.SrcPort(), u.DstPort()), u.SrcPort() < u.DstPort()
	case k.Protocol == header.ProtoICMP:
		k.Reply = upper[0] != header.ICMPEcho
	case k.Protocol == header.ProtoICMPv6 && upper[0] > header.ICMPv6EchoReply: // neighbour discovery
		return k, false
	case k.Protocol == header.ProtoICMPv6:
		k.Protocol, k.Reply = header.ProtoICMP, upper[0] != header.ICMPv6Echo
	}
	if k.Reply {
		k.Client, k.Server = k.Server, k.Client
	}
	return k, k.Client.IsGlobalUnicast() && k.Server.IsGlobalUnicast()
}
