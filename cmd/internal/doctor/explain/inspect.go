package explain

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep"
)

const (
	inspectTime = 2 * time.Second
	// partners is how many other containers of its network each container is checked against, and how many of its ports.
	partners = 8
	// gracePeriod is how long a fault has to last. The interface of a container that starts or stops is incomplete for a moment.
	gracePeriod = 700 * time.Millisecond
)

// Inspect returns the faults inside the containers of this host, for doctor. It checks as many as it can in two seconds. The faults
// are risks, because they may be intended.
func (x *Explainer) Inspect(ctx context.Context) (out []*overlaydv1.Finding) {
	self := x.selfID()
	host, t, end := x.Host(), x.Cluster.Tables(), time.Now().Add(inspectTime)
	if host == nil || self == "" {
		return nil
	}
	containers := func(network, node string) []*statev1.Endpoint {
		all := slices.DeleteFunc(t.Endpoints(network, node), func(e *statev1.Endpoint) bool {
			isContainer := len(e.Ips) > 0 && len(convert.Blocks(e)) == 0
			return endpoint.Idle(e) || e.LeaseEnd != nil || !isContainer || t.Network(e.Network).GetIngress()
		})
		rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] }) // another run checks others
		return all
	}
	var suspects []*statev1.Endpoint
	others := map[string][]*statev1.Endpoint{}
	for _, e := range containers("", self) {
		if others[e.Network] == nil {
			all := containers(e.Network, "")
			others[e.Network] = slices.SortedFunc(slices.Values(all[:min(partners+1, len(all))]), byTitle)
		}
		if time.Now().Before(end) && x.inspect(host, e, others[e.Network]) != nil {
			suspects = append(suspects, e)
		}
	}
	slices.SortFunc(suspects, byTitle)
	if len(suspects) == 0 || !loop.Sleep(ctx, gracePeriod) {
		return nil
	}
	for _, e := range suspects {
		if s := x.inspect(host, e, others[e.Network]); s != nil {
			c := cause.Of(s).With(cause.Args{"where": x.container(e) + ", " + s.Place}) // keeps the findings of containers apart
			out = append(out, &overlaydv1.Finding{
				Weight:    api.WeightRisk,
				Check:     string(cause.CheckOf(s).InContainer()),
				Network:   t.Network(e.Network).GetName(),
				Cause:     s.Cause,
				Arguments: c.Args,
				Subjects:  append([]string{convert.Title(e)}, e.Ips...),
				Problem:   fmt.Sprintf("%s, %s: %s: %s", x.container(e), s.Place, s.Decision, s.Reason),
				Effect:    "such connections fail",
				Remedy:    s.Remedy,
			})
		}
	}
	return out
}

func byTitle(a, b *statev1.Endpoint) int { return strings.Compare(convert.Title(a), convert.Title(b)) }

// inspect returns the first step inside a container that stops a packet to its gateway, or to or from one of the others. It returns nil
// if there is none. The step's Place names the packet.
func (x *Explainer) inspect(host Host, e *statev1.Endpoint, others []*statev1.Endpoint) *overlaydv1.Step {
	network, id, ok := x.Directory.InVTEP(e)
	others = slices.DeleteFunc(slices.Clone(others), func(o *statev1.Endpoint) bool { return o.Id == e.Id })
	if !ok {
		return nil
	}
	in := &inspection{host: host, network: network, id: id, endpoint: e, others: others}
	if s := in.gatewayFault(); s != nil || len(others) == 0 {
		return s
	}
	// A packet to any port shows whether the interface works, and which servers listen.
	a, s := in.arrive(others[0], 1)
	if s == nil || cause.HasCheck(s, cause.CheckInterface, cause.CheckAddress) {
		return s
	}
	if s := in.sendingFault(); s != nil {
		return s
	}
	for _, l := range a.Stack.Listeners[:min(partners, len(a.Stack.Listeners))] {
		port := l.At.Port()
		if !l.Takes(netip.AddrPortFrom(firstAddress(e), port), a.Container.Inside.Interface) {
			continue
		}
		if s := in.closedToAll(port); s != nil {
			s.Place = fmt.Sprintf("a connection to its server on TCP port %d", port)
			return s
		}
	}
	return nil
}

// inspection predicts packets between a local container and some others on its network.
type inspection struct {
	host        Host
	network, id string // the names that the VTEP has for the network and the container
	endpoint    *statev1.Endpoint
	others      []*statev1.Endpoint
}

func firstAddress(e *statev1.Endpoint) netip.Addr { return cmp.Or(convert.Addrs(e.Ips)...) }

// arrive returns the last step of a SYN to the container. The step is nil if the container is gone, or its interface has a master.
func (in *inspection) arrive(from *statev1.Endpoint, port uint16) (vtep.Arrival, *overlaydv1.Step) {
	p := vtep.Packet{Src: firstAddress(from), Dst: firstAddress(in.endpoint), Protocol: header.ProtoTCP, SrcPort: tracePort, DstPort: port}
	var a vtep.Arrival
	err := in.host.Deliver(&a, in.network, in.id, p.Bytes(0))
	if err != nil || a.Container.Lost != nil || a.Container.Master != "" {
		return a, nil
	}
	steps := verdict.At("", "a packet from "+convert.Title(from), deliver(&a)...)
	return a, verdict.Last(steps)
}

// sendingFault returns the first step that drops a ping to one of the others, or nil.
func (in *inspection) sendingFault() *overlaydv1.Step {
	for _, o := range in.others {
		p := vtep.Packet{Dst: firstAddress(o), Protocol: header.ProtoICMP}
		d, err := in.host.Depart(in.network, in.id, p)
		// One of the two containers may have just left.
		if err != nil || d.Container.Lost != nil || d.Unanswered != forward.NotDropped && d.Way.NextHop == p.Dst {
			continue
		}
		steps := leave(d, p)
		if d.Way.Here && o.Node != in.endpoint.Node { // on one host, a container may have two endpoints
			steps = append(steps, duplicate(d, p.Dst))
		}
		if s := verdict.Last(verdict.At("", "a packet to "+convert.Title(o), steps...)); s.Outcome == api.OutcomeDrops {
			return s
		}
	}
	return nil
}

// offLink has a documentation address of each family. The route to it stands for the default route.
var offLink = []netip.Addr{netip.MustParseAddr("203.0.113.254"), netip.MustParseAddr("2001:db8:ffff::1")}

// gatewayFault returns the step for a static neighbour entry that sends the gateway's packets elsewhere, or nil. No other drop counts,
// because a container need not reach the outside, and the kernel renews a stale entry.
func (in *inspection) gatewayFault() *overlaydv1.Step {
	for _, to := range offLink {
		p := vtep.Packet{Dst: to, Protocol: header.ProtoICMP}
		d, err := in.host.Depart(in.network, in.id, p)
		if err != nil || d.Container.Lost != nil || !d.Way.Stated {
			continue
		}
		if s := verdict.Last(verdict.At("", "a packet to its gateway", leave(d, p)...)); verdict.Is(s, cause.StepStaleNeighbor) {
			return s
		}
	}
	return nil
}

// closedToAll returns a step that drops connections to a port. It returns nil if any of the others gets through, because a firewall
// may admit only some on purpose.
func (in *inspection) closedToAll(port uint16) (drop *overlaydv1.Step) {
	for _, o := range in.others {
		_, drop = in.arrive(o, port)
		if drop.GetOutcome() != api.OutcomeDrops {
			return nil
		}
	}
	return drop
}
