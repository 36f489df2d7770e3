package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
)

// resolvePods replaces pod names and addresses in the request with pod IDs. It also returns the match for the
// destination.
func (x *Explainer) resolvePods(
	ctx context.Context,
	req *overlaydv1.ExplainRequest,
) (_ *overlaydv1.ExplainRequest, to pods.Match, err error) {
	req = proto.CloneOf(req)
	for _, text := range []*string{&req.From, &req.To} {
		to = pods.Match{}
		if slices.ContainsFunc(x.find(*text), func(e *statev1.Endpoint) bool { return e.Node != "" }) {
			continue
		}
		to, err = x.Pods.Find(ctx, *text)
		if err != nil {
			return nil, to, err
		}
		if to.Pod != nil {
			*text = reference(to.Pod)
		} else if len(to.Backends) > 0 && text == &req.From {
			*text = reference(x.backend(to.Backends[0]))
		}
	}
	if to.Pod != nil && !slices.Contains(to.Service.GetPorts(), servicePort(req)) {
		to.Service = nil
	}
	return req, to, nil
}

func servicePort(req *overlaydv1.ExplainRequest) string {
	return fmt.Sprint(req.Port, "/", req.Protocol)
}

func (x *Explainer) backend(b pods.Backend) *statev1.Endpoint {
	return cmp.Or(b.Pod, cmp.Or(x.find(b.Ip)...), &statev1.Endpoint{Ips: []string{b.Ip}})
}

// toClusterIP explains a connection to a Service of Kubernetes, for each of its backends.
func (x *Explainer) toClusterIP(
	ctx context.Context,
	req *overlaydv1.ExplainRequest,
	client string,
	to pods.Match,
) (*overlaydv1.ExplainResponse, error) {
	from, s := cmp.Or(x.find(client)...), to.Service
	if from == nil {
		return nil, unknownEnd("from", req.From)
	}
	clusterIP := addresses{given(req.From), given(req.To)}.serviceAddress(from.Ips, s.Ips)
	var service string
	if clusterIP.IsValid() { // clients of a headless Service connect to the pods
		service = netip.AddrPortFrom(clusterIP, uint16(req.Port)).String()
	}
	var pairs []pair
	for _, b := range to.Backends {
		if service == "" {
			pairs = append(pairs, pair{from: from, to: x.backend(b)})
		} else if port := b.Ports[servicePort(req)]; port != 0 {
			pairs = append(pairs, pair{from: from, to: x.backend(b), port: port})
		}
	}
	if len(pairs) > 0 {
		return x.betweenReplicas(ctx, req, pairs, service)
	}
	namespace, name, _ := strings.Cut(s.Name, "/")
	step := verdict.Drops(cause.StepNoReadyPod, cause.Args{"namespace": namespace, "service": name})
	if clusterIP.IsValid() && !slices.Contains(s.Ports, servicePort(req)) {
		step = verdict.Drops(cause.StepNoServicePort, cause.Args{"ports": printable.List(s.Ports)})
	}
	w := x.towards(req, from, s.Name)
	w.steps = verdict.At(w.nodeName(from.Node), "Service "+s.Name, step)
	return w.response(), nil
}

// proxy checks that kube-proxy's rules on this host DNAT a ClusterIP to the destination of p.
func (w *walk) proxy(host Host, service netip.AddrPort, p vtep.Packet) {
	backend, device := netip.AddrPortFrom(p.Dst, p.DstPort), ""
	p.Dst, p.DstPort = service.Addr(), service.Port()
	if network, id, ok := w.Directory.InVTEP(w.from); ok {
		d, err := host.Depart(network, id, p)
		if err != nil || interfaceOf(&d.Container) != nil || d.NoWay != nil { // the next step reports that
			return
		}
		if d.Stack.Request.Dropped {
			w.here(w.container(w.from), verdict.Filtered(d.Stack.Handshake, nil, d.Container.Command)...)
			return
		}
		p.Src, device = d.Way.Src, cmp.Or(d.HostDevice, d.HostPort)
	}
	var step *overlaydv1.Step
	switch r, err := host.Pass(device, p); {
	case err != nil:
		step = unchecked(cause.CheckDoubt, "its rules", err)
	case slices.Contains(r.Stack.Request.Targets, backend):
		step = verdict.Passes("service", fmt.Sprintf("translates the ClusterIP %v to %v", service, backend),
			fmt.Sprintf("that is 1 of %d endpoints that get new connections", distinct(r.Stack.Request.Targets)))
	case r.Led.IsValid():
		step = verdict.Unknown(cause.StepOtherEndpoints, cause.Args{"service": service, "backend": backend})
	case r.Way.Here:
		step = verdict.Unknown(cause.StepIPVS, cause.Args{"service": service.Addr()})
	default:
		step = verdict.Drops(cause.StepNoProxyRule, cause.Args{"service": service})
	}
	w.here("kube-proxy", step)
}

func distinct(all []netip.AddrPort) int {
	return len(slices.Compact(slices.SortedFunc(slices.Values(all), netip.AddrPort.Compare)))
}

// routedTo returns the pod or the endpoint of a routed network for which this host routes a packet, or nil.
func (w *walk) routedTo(p vtep.Packet, device string) *statev1.Endpoint {
	to := pods.At(w.Cluster.Tables(), "", p.Dst.String())
	if pods.Is(w.to) && slices.Contains(w.to.Ips, p.Dst.String()) {
		to = w.to
	}
	switch {
	case strings.HasPrefix(device, convert.RoutedDevice):
		return cmp.Or(to, w.inside(p.Dst))
	case to.GetNode() == w.selfID():
		return to
	}
	return nil
}

// forward follows a packet that this host routes on a routed network.
func (w *walk) forward(ctx context.Context, host Host, to *statev1.Endpoint, p vtep.Packet, r *vtep.Passage) {
	step := verdict.Passes(cause.CheckPass, "this host routes it by "+r.Way.Device, fmt.Sprintf("%v is on %s", p.Dst, w.nodeName(to.Node)))
	if r.Own {
		step.Decision += fmt.Sprintf(", masqueraded as %v", p.Src)
	}
	w.inRoutes(step)
	own := w.Cluster.Tables().EndpointByIP(to.Network, r.Way.Src)
	if to.Node == w.selfID() || own == nil {
		w.hand(host, to, p.Bytes(0), true)
		return
	}
	if pods.Is(w.from) && pods.Is(to) && !r.Own {
		w.noteDirectRoute(host, w.Cluster.Tables().Network(to.Network).GetName(), p.Dst)
	}
	w.onward(ctx, host, own, to, p)
}

// receivePod traces a packet from another host through this host to a pod. It also returns the reply's departure from
// this host.
func (x *Explainer) receivePod(host Host, pod *statev1.Endpoint, a *vtep.Arrival) ([]*overlaydv1.Step, *vtep.Departure) {
	network, id, _ := x.Directory.InVTEP(pod)
	var steps []*overlaydv1.Step
	switch r, err := host.Pass(fmt.Sprint(convert.RoutedDevice, x.Cluster.Tables().Network(pod.Network).GetVni()), a.Packet); {
	case a.Container.Lost != nil:
	case err != nil:
		steps = append(steps, unchecked(cause.CheckDoubt, "its rules", err))
	case r.NoWay != nil:
		steps = append(steps, notRouted(r.NoWay, a.Packet.Dst))
	default:
		steps = x.podPolicy(r, a.Packet)
		if !verdict.Ended(steps) {
			steps = append(steps, verdict.Filtered(r.Stack.Handshake, nil, verdict.OnHost)...)
		}
	}
	if verdict.Ended(verdict.At("", "this host", steps...)) {
		return steps, nil
	}
	inside, d := receive(host, network, id, a, true)
	steps = append(steps, verdict.At("", x.container(pod), inside...)...)
	if d == nil {
		return steps, nil
	}
	_, id, _ = x.Directory.InVTEP(&statev1.Endpoint{Id: pods.HostID(pod), Network: pod.Network})
	reply := replyTo(a.Packet)
	d, err := host.Depart(network, id, reply)
	if err != nil {
		return append(steps, verdict.At("", "this host", unchecked(cause.CheckAnswer, "the reply", err))...), nil
	}
	s := verdict.Last(leave(d, reply))
	if s.Outcome == api.OutcomePasses && d.Outgoing != nil {
		return steps, d
	} else if s.Outcome == api.OutcomePasses {
		s = verdict.Drops(cause.StepNoBlockRoute, cause.Args{"destination": reply.Dst})
	}
	s.Check, s.Decision = string(cause.CheckAnswer), "the reply goes wrong: "+s.Decision
	return append(steps, verdict.At("", "this host", verdict.OfReply(s))...), nil
}
