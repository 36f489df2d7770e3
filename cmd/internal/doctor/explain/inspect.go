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
	"github.com/overlayd/overlayd/cmd/internal/doctor/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/verdict"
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
	self, _ := x.Cluster.Self()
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
				Check:     "container_" + s.Check,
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

// inspect returns the first step inside a container that stops a packet to or from one of the others, or nil. Its Place names the packet.
func (x *Explainer) inspect(host Host, e *statev1.Endpoint, others []*statev1.Endpoint) *overlaydv1.Step {
	network, id, ok := x.Directory.InVTEP(e)
	others = slices.DeleteFunc(slices.Clone(others), func(o *statev1.Endpoint) bool { return o.Id == e.Id })
	if !ok || len(others) == 0 {
		return nil
	}
	address := func(e *statev1.Endpoint) netip.Addr { return cmp.Or(convert.Addrs(e.Ips)...) }
	arrive := func(from *statev1.Endpoint, port uint16) (a vtep.Arrival, s *overlaydv1.Step) {
		p := vtep.Packet{Src: address(from), Dst: address(e), Protocol: header.ProtoTCP, SrcPort: tracePort, DstPort: port}
		if host.Deliver(&a, network, id, p.Bytes(0)) == nil && a.Container.Lost == nil && a.Container.Master == "" {
			s = verdict.Last(verdict.At("", "a packet from "+convert.Title(from), deliver(&a)...))
		}
		return a, s
	}
	a, s := arrive(others[0], 1)
	if s == nil || s.Check == "interface" || s.Check == "address" {
		return s
	}
	for _, o := range others {
		p := vtep.Packet{Dst: address(o), Protocol: header.ProtoICMP}
		d, err := host.Depart(network, id, p)
		// One of the two containers may have just left.
		if err != nil || d.Container.Lost != nil || d.Unanswered != forward.NotDropped && d.Way.NextHop == p.Dst {
			continue
		}
		steps := leave(d, p)
		if d.Way.Here && o.Node != e.Node { // on one host, a container may have two endpoints
			steps = append(steps, duplicate(d, p.Dst))
		}
		if s := verdict.Last(verdict.At("", "a packet to "+convert.Title(o), steps...)); s.Outcome == api.OutcomeDrops {
			return s
		}
	}
	// A port counts only if it is closed to all others: a firewall may well admit only some.
	for _, l := range a.Stack.Listeners[:min(partners, len(a.Stack.Listeners))] {
		open := func(o *statev1.Endpoint) bool {
			_, s = arrive(o, l.At.Port())
			return s.GetOutcome() != api.OutcomeDrops
		}
		if l.Takes(netip.AddrPortFrom(address(e), l.At.Port()), a.Container.Inside.Interface) && !slices.ContainsFunc(others, open) {
			s.Place = fmt.Sprintf("a connection to its server on TCP port %d", l.At.Port())
			return s
		}
	}
	return nil
}
