package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/apiserver/service"
	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// maxReplicas limits the number of service replicas in one capture.
const maxReplicas = 16

// captureJob is one capture on one node; nil is this one.
type captureJob struct {
	node *statev1.Node
	spec *peerv1.CaptureRequest
}

// captureJobs returns the captures of a request.
func (n *node) captureJobs(ctx context.Context, req *overlaydv1.CaptureRequest) (jobs []captureJob, err error) {
	vni, endpoints, err := n.captureTarget(req.Target)
	if kind, _ := api.Info(err); kind == api.NotFound && n.member != nil {
		endpoints, err = capturePods(ctx, n.member.pods, req.Target, err)
	}
	if err != nil {
		return nil, err
	}
	if endpoints == nil {
		endpoints = []*statev1.Endpoint{nil}
	}
	for _, e := range endpoints {
		nodes, err := n.captureNodes(req, e.GetNode())
		if err != nil {
			return nil, err
		}
		if e != nil {
			vni = n.member.cp.Tables().Network(e.Network).GetVni()
		}
		spec := &peerv1.CaptureRequest{Vni: vni, Mac: e.GetMac(), Filter: req.Filter, SnapLength: req.SnapLength}
		if pods.Is(e) {
			spec.Address, spec.Name = e.Ips[0], e.Name
		}
		for _, x := range nodes {
			jobs = append(jobs, captureJob{x, spec})
		}
	}
	return jobs, nil
}

// capturePods finds a pod, or the pods of a Service. It returns notFound if the target is neither.
func capturePods(ctx context.Context, d *pods.Directory, target string, notFound error) (all []*statev1.Endpoint, err error) {
	m, err := d.Find(ctx, target)
	for _, b := range m.Backends {
		if b.Pod != nil {
			all = append(all, b.Pod)
		}
	}
	switch {
	case pods.Is(m.Pod):
		return []*statev1.Endpoint{m.Pod}, nil
	case m.Pod == nil && m.Service == nil:
		return nil, cmp.Or(err, notFound)
	case len(all) == 0:
		return nil, api.Errorf(api.Refused, "target", "%q has no ready pod on the pod network: "+
			"for a pod in the host's network, run tcpdump on its node", target)
	case len(all) > maxReplicas:
		return nil, api.Errorf(api.Refused, "target", "%q has %d pods, and a capture takes at most %d: choose one of them",
			target, len(all), maxReplicas)
	}
	return all, nil
}

// captureNodes returns the nodes to capture on; nil means this host. The default for an endpoint is its own node.
func (n *node) captureNodes(req *overlaydv1.CaptureRequest, at string) ([]*statev1.Node, error) {
	if n.member.name("") == "" {
		if req.Cluster || len(req.Hosts) > 0 {
			return nil, api.ErrNotMember()
		}
		return []*statev1.Node{nil}, nil
	}
	t := n.member.cp.Tables()
	if req.Cluster {
		return t.Nodes(), nil
	}
	var out []*statev1.Node
	for _, h := range req.Hosts {
		x, err := service.FindNode(t, "hosts", h)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(out, func(o *statev1.Node) bool { return o.Id == x.Id }) {
			out = append(out, x)
		}
	}
	if len(out) == 0 {
		out = append(out, t.Node(at)) // nil if the target is not an endpoint
	}
	return out, nil
}

// captureTarget finds a network, or the endpoints of a container or service. Without a target it returns neither.
func (n *node) captureTarget(target string) (vni uint32, endpoints []*statev1.Endpoint, err error) {
	if target == "" {
		return 0, nil, nil
	}
	for _, x := range n.tun.Networks() {
		if x.Name == target && x.Sandbox == "" { // a static network
			return uint32(x.VNI), nil, nil
		}
	}
	if n.member == nil {
		return 0, nil, api.Errorf(api.NotFound, "target", "this host has no network %q: see `overlayctl network ls`", target)
	}
	t := n.member.cp.Tables()
	network, _, full := strings.Cut(target, "/")
	if x, err := service.FindNetwork(t, "target", network); full == (err != nil) {
		return x.GetVni(), nil, err
	}
	endpoints = n.member.serves.Find(target)
	if named := slices.DeleteFunc(slices.Clone(endpoints), func(e *statev1.Endpoint) bool { return e.Name != target }); len(named) > 0 {
		endpoints = named // a name wins over an alias on another network
	}
	switch {
	case len(endpoints) == 0:
		return 0, nil, api.Errorf(api.NotFound, "target", "there is no network or endpoint %q: "+
			"see `overlayctl network ls` and `overlayctl endpoint ls`", target)
	case len(endpoints) > maxReplicas:
		return 0, nil, api.Errorf(api.Refused, "target", "%q has %d endpoints, and a capture takes at most %d: "+
			"choose one of them, or their network", target, len(endpoints), maxReplicas)
	case catalog.Related(endpoints):
		return 0, endpoints, nil
	}
	var found []string
	for _, e := range endpoints {
		found = append(found, t.Network(e.Network).GetName()+"/"+convert.Title(e))
	}
	return 0, nil, api.Errorf(api.Conflict, "target", "%d endpoints are called %q: choose from %s",
		len(found), target, strings.Join(found, ", "))
}
