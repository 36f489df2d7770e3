package explain

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// Host is the VTEP of this host.
type Host interface {
	Depart(network, id string, p vtep.Packet) (*vtep.Departure, error)
	Arrive(network, id string, from netip.Addr, datagram []byte, sealed bool) (*vtep.Arrival, error)
	Deliver(a *vtep.Arrival, network, id string, packet []byte) error
	Pass(device string, p vtep.Packet) (*vtep.Passage, error)
	Aim(network, id string, p vtep.Packet) (*vtep.Shot, error)
	Spot(network, id string, p vtep.Packet) (*vtep.Spotter, error)
	TestPaths(context.Context)
	Paths() []vtep.PathStatus
	Peers() []vtep.PeerStatus
}

// pathTester is a Host that can test one path alone, which costs less among many peers.
type pathTester interface {
	TestPath(ctx context.Context, peer netip.Addr)
}

var _ pathTester = (*vtep.VTEP)(nil)

// Directory knows the endpoints of the cluster.
type Directory interface {
	// Find returns the endpoints that match a name, ID or address.
	Find(text string) []*statev1.Endpoint
	// InVTEP returns the names by which the VTEP of this host knows an endpoint and its network.
	InVTEP(*statev1.Endpoint) (network, id string, ok bool)
}

// Explainer traces packets. It implements api.Explainer and controlplane.Explainer.
type Explainer struct {
	Cluster   *controlplane.Node
	Directory Directory
	Host      func() Host     // returns nil while there is none
	Pods      *pods.Directory // may be nil
	Policies  policies        // may be nil
}

var (
	_ api.Explainer          = (*Explainer)(nil)
	_ controlplane.Explainer = (*Explainer)(nil)
)

// Explain runs the trace on the source node. For an external source, it runs on the node where the packet enters the
// cluster.
func (x *Explainer) Explain(ctx context.Context, req *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	if x.selfID() == "" {
		return nil, api.ErrNotMember()
	}
	client := x.resolvingClient(ctx, req)
	if client == nil {
		return x.byDirectory(ctx, req)
	}
	w := x.towards(req, client, req.To)
	if res, err := w.bySRV(ctx); res != nil || err != nil {
		return res, err
	}
	return w.byName(ctx)
}

// byDirectory explains a request whose ends are addresses, or names in the cluster's directory.
func (x *Explainer) byDirectory(ctx context.Context, req *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	if res, err := x.toService(ctx, req); res != nil || err != nil {
		return res, err
	}
	ids, target, err := x.resolvePods(ctx, req)
	if err != nil {
		return nil, err
	} else if target.Service != nil {
		return x.toClusterIP(ctx, req, ids.From, target)
	}
	ends, err := x.ends(ids.From, ids.To)
	if err == nil {
		return x.between(ctx, req, ends, "")
	}
	if pairs := replicaPairs(x.find(ids.From), x.find(ids.To)); len(pairs) > 0 {
		return x.betweenReplicas(ctx, req, pairs, "")
	}
	return nil, x.doubtName(ctx, req, err)
}

// pair is the two ends of a connection.
type pair struct {
	from, to *statev1.Endpoint
	port     uint32 // of a backend behind a ClusterIP; 0 = that of the request
}

// between explains one pair of ends. service is the address by which the client reaches the server, or "".
func (x *Explainer) between(
	ctx context.Context,
	req *overlaydv1.ExplainRequest,
	ends pair,
	service string,
) (*overlaydv1.ExplainResponse, error) {
	from, to := ends.from, ends.to
	want := addresses{given(req.From), given(req.To)}
	if service != "" {
		withPort, _ := netip.ParseAddrPort(service) // only a ClusterIP has one
		want.dst = cmp.Or(want.dst, withPort.Addr(), given(service))
	}
	if outside(from) {
		from = x.gatewayOf(from, to)
		if _, err := want.among(from.Ips, to.Ips); err != nil && !outside(from) { // the underlay may have the other family
			want.src = netip.Addr{}
		}
	} else if pods.Is(to) && len(convert.Blocks(from)) > 0 {
		from = &statev1.Endpoint{Node: from.Node, Ips: from.Ips} // the host itself
	}
	first := cmp.Or(from.Node, to.Node)
	if first == "" {
		if _, here := link.HasAddress(firstAddress(to)); here { // the node does not advertise it
			first = x.selfID()
		}
	}
	switch {
	case first == "":
		return nil, api.Errorf(api.NotFound, "from",
			"neither %s nor %s is an endpoint or a host of the cluster: see `overlayctl endpoint ls`", req.From, req.To)
	case outside(from) && req.Send && from.Node != "" && pods.Is(to):
		return nil, api.Errorf(api.Invalid, "send", "%s is a node, and only pods send test packets: leave out --send", req.From)
	case outside(from) && req.Send:
		return nil, api.Errorf(api.Invalid, "send",
			"%s is outside of the cluster, so overlayd cannot send from it: leave out --send", req.From)
	}
	a, b, err := references(from, to, want)
	if err != nil {
		return nil, err
	}
	port := cmp.Or(ends.port, req.Port)
	ask := &peerv1.ExplainRequest{
		ServiceAddress: service,
		Request:        &overlaydv1.ExplainRequest{From: a, To: b, Protocol: req.Protocol, Port: port, Send: req.Send},
	}
	if first == x.selfID() {
		return x.follow(ctx, ask)
	}
	res, err := x.ask(ctx, first, ask)
	if err != nil {
		w := &walk{Explainer: x, from: from, to: to, addresses: want}
		pinned := strings.Contains(a+b, "=") && strings.Contains(err.Error(), "=") // an older node quotes the reference
		s := verdict.Unknown(cause.StepNodeSilent, cause.Args{"node": w.nodeName(first), "error": err, "pinned": pinned})
		w.steps = verdict.At(w.nodeName(first), "overlayd", s)
		return w.response(), nil
	}
	return res, nil
}

// ask runs a trace on another node.
func (x *Explainer) ask(ctx context.Context, node string, req *peerv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	var res *peerv1.ExplainResponse
	err := x.Cluster.AskExplainer(ctx, node, func(ctx context.Context, c peerv1connect.ExplainServiceClient) (err error) {
		res, err = c.Explain(ctx, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return responseOf(x.Cluster.Tables().Node(node).GetName(), res)
}

// responseOf returns the trace in the answer of a node.
func responseOf(node string, res *peerv1.ExplainResponse) (*overlaydv1.ExplainResponse, error) {
	out := res.GetResponse()
	if out == nil {
		return nil, errors.New("its answer has no trace")
	}
	if !res.Connection {
		out.Unchecked = append(out.Unchecked, olderRelease(node))
	}
	if verdict.FailLostReply(out.Steps) {
		out.Outcome = api.OutcomeDrops
	}
	return out, nil
}

func olderRelease(node string) string {
	return "the reply, and firewalls in containers, because " + node + " runs an older release"
}

// Leaves implements controlplane.Explainer.
func (x *Explainer) Leaves(ctx context.Context, req *peerv1.ExplainRequest) (*peerv1.ExplainResponse, error) {
	if req.Resolve != "" {
		lookup, err := x.resolveHere(ctx, req)
		return &peerv1.ExplainResponse{Lookup: lookup}, err
	}
	res, err := x.follow(ctx, req)
	if err != nil {
		return nil, err
	}
	return &peerv1.ExplainResponse{Response: res, Connection: true}, nil
}

// ends resolves the two ends of a request. If a name is ambiguous, it picks the pair that shares a network.
func (x *Explainer) ends(from, to string) (pair, error) {
	as, bs := x.find(from), x.find(to)
	if len(as) == 0 {
		return pair{}, unknownEnd("from", from)
	}
	if len(bs) == 0 {
		return pair{}, unknownEnd("to", to)
	}
	var pairs []pair
	for _, a := range as {
		for _, b := range bs {
			if a.Network == b.Network && !outside(a) {
				pairs = append(pairs, pair{from: a, to: b})
			}
		}
	}
	switch {
	case len(pairs) == 0 && len(as) == 1 && len(bs) == 1:
		return pair{from: as[0], to: bs[0]}, nil
	case len(pairs) == 1:
		return pairs[0], nil
	case len(as) > 1:
		return pair{}, x.several("from", from, as)
	}
	return pair{}, x.several("to", to, bs)
}

// find resolves text to endpoints, a cluster host or an external address.
func (x *Explainer) find(text string) []*statev1.Endpoint {
	if all := x.Directory.Find(text); len(all) > 0 {
		return all
	}
	if n := x.Cluster.Tables().NodeByName(text); n != nil {
		return []*statev1.Endpoint{{Node: n.Id, Ips: n.Addresses}}
	}
	ip, err := netip.ParseAddr(text)
	if err != nil || ip.Zone() != "" {
		return nil
	}
	for _, n := range x.Cluster.Tables().Networks() {
		if x.Cluster.Tables().EndpointByIP(n.Id, ip.Unmap()) != nil {
			return nil // a service without replicas
		}
	}
	return []*statev1.Endpoint{{Node: x.node(ip.Unmap()).GetId(), Ips: []string{ip.Unmap().String()}}}
}

// gatewayOf returns the gateway interface that the host from uses on the network of to. It returns from if there is none.
func (x *Explainer) gatewayOf(from, to *statev1.Endpoint) *statev1.Endpoint {
	if from.Node == "" || outside(to) {
		return from
	}
	for _, e := range x.Cluster.Tables().Endpoints(to.Network, from.Node) {
		if e.Host {
			return e
		}
	}
	return from
}

// outside reports whether e is a bare address rather than an endpoint.
func outside(e *statev1.Endpoint) bool { return e.Id == "" }

func unknownEnd(field, text string) error {
	return api.Errorf(api.NotFound, field, "no endpoint has the name or address %q: see `overlayctl endpoint ls`", text)
}

func (x *Explainer) several(field, text string, all []*statev1.Endpoint) error {
	var names []string
	for _, e := range all {
		names = append(names, x.Cluster.Tables().Network(e.Network).GetName()+"/"+convert.Title(e))
	}
	slices.Sort(names)
	const most = 5
	if len(names) > most {
		names = append(names[:most], "...")
	}
	return api.Errorf(api.Invalid, field, "%q may be any of %s: choose one", text, strings.Join(names, ", "))
}

// packetOf builds the packet for a request. The sender's kernel chooses a source that is left open.
func packetOf(req *overlaydv1.ExplainRequest, a addresses) vtep.Packet {
	p := vtep.Packet{Src: a.src, Dst: a.dst, Protocol: header.ProtoICMP, SrcPort: tracePort, DstPort: uint16(req.Port)}
	switch req.Protocol {
	case "tcp":
		p.Protocol = header.ProtoTCP
	case "udp":
		p.Protocol = header.ProtoUDP
	}
	return p
}

// tracePort is the source port of simulated packets. It is in the ephemeral range.
const tracePort = 49152
