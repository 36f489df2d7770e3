package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/cmd/internal/service"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/capture/filter"
)

var _ api.Capturer = (*node)(nil)

// Capture implements api.Capturer.
func (n *node) Capture(ctx context.Context, req *overlaydv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
	if _, err := filter.Parse(req.Filter); err != nil {
		return api.Errorf(api.Invalid, "filter", "%w", err)
	}
	spec, at, err := n.captureTarget(req.Target)
	if err != nil {
		return err
	}
	spec.Filter, spec.SnapLength = req.Filter, req.SnapLength
	nodes, err := n.captureNodes(req, at)
	if err != nil {
		return err
	}
	if len(nodes) == 1 {
		return outward(ctx, n.captureOn(ctx, nodes[0], spec, send))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var running sync.WaitGroup
	for _, x := range nodes {
		running.Go(func() {
			err := n.captureOn(ctx, x, spec, send)
			if ctx.Err() == nil { // the others go on
				if err := send(&overlaydv1.CaptureResponse{Node: x.GetName(), Problem: api.Message(err)}); err != nil {
					cancel(err)
				}
			}
		})
	}
	running.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return api.Errorf(api.Unavailable, "", "no node captures any more")
}

// outward makes of an error what the caller is told.
func outward(ctx context.Context, err error) error {
	if _, ok := errors.AsType[*connect.Error](err); ok || ctx.Err() != nil {
		return err
	}
	return api.Errorf(api.Refused, "", "%w", err)
}

// captureOn captures on one node of the cluster; nil is this one.
func (n *node) captureOn(ctx context.Context, x *statev1.Node, spec *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
	if x == nil || x.Id == n.member.id() {
		return n.captureHere(ctx, spec, false, send)
	}
	if err := n.member.cp.Capture(ctx, x.Id, spec, send); err != nil {
		return fmt.Errorf("node %s: %w", x.Name, err)
	}
	return nil
}

// captureForPeer captures on this host for another node. Only managers get packets of encrypted networks.
func (n *node) captureForPeer(ctx context.Context, spec *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
	cp := n.member.cp
	if _, worker := cp.CallingWorker(ctx); worker {
		for _, x := range cp.Tables().Networks() {
			if x.Encrypted && x.Vni == spec.Vni {
				return api.Errorf(api.Refused, "", "network %s is encrypted, and a worker cannot capture it on other hosts: run the capture on a manager, or on that host", x.Name)
			}
		}
		return n.captureHere(ctx, spec, true, send)
	}
	return n.captureHere(ctx, spec, false, func(res *overlaydv1.CaptureResponse) error {
		if _, worker := cp.CallingWorker(ctx); worker {
			return api.Errorf(api.Refused, "", "the capturing node is no longer a manager: start the capture again")
		}
		return send(res)
	})
}

// captureHere captures on this host. skipEncrypted leaves out encrypted networks.
func (n *node) captureHere(ctx context.Context, spec *peerv1.CaptureRequest, skipEncrypted bool, send func(*overlaydv1.CaptureResponse) error) error {
	f, err := filter.Parse(spec.Filter)
	if err != nil {
		return api.Errorf(api.Invalid, "filter", "%w", err)
	}
	cfg := vtep.CaptureConfig{VNI: addr.VNI(spec.Vni), Filter: f, Snap: int(min(max(spec.SnapLength, 1), api.MaxSnap)), SkipSealed: skipEncrypted}
	copy(cfg.MAC[:], spec.Mac)
	name := n.member.name(n.name)
	return n.tun.Capture(ctx, cfg, func(c vtep.Captures) error {
		packets := make([]overlaydv1.CapturedPacket, len(c.Packets))
		res := &overlaydv1.CaptureResponse{Node: name, Missed: c.Missed, MissedDrops: c.Unseen, Packets: make([]*overlaydv1.CapturedPacket, len(packets))}
		for i := range packets {
			p, out := &c.Packets[i], &packets[i]
			out.Time, out.Network, out.Endpoint, out.Sent = uint64(p.Time.UnixNano()), p.Network, p.Endpoint, p.Sent
			out.Length, out.Data = uint32(p.Length), p.Data
			if p.Dropped != forward.NotDropped {
				out.Dropped = p.Dropped.String()
			}
			res.Packets[i] = out
		}
		return send(res)
	})
}

// captureNodes returns where to capture; nil stands for this host. An endpoint is captured where it is, unless other nodes
// are asked for.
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
		out = append(out, t.Node(at)) // nil if it is anywhere
	}
	return out, nil
}

// captureTarget finds a network or an endpoint, and the ID of the node on which that endpoint is.
func (n *node) captureTarget(target string) (spec *peerv1.CaptureRequest, at string, err error) {
	spec = &peerv1.CaptureRequest{}
	if target == "" {
		return spec, "", nil
	}
	for _, x := range n.tun.Networks() {
		if x.Name == target && x.Sandbox == "" { // stated by hand
			spec.Vni = uint32(x.VNI)
			return spec, "", nil
		}
	}
	if n.member == nil {
		return nil, "", api.Errorf(api.NotFound, "target", "this host has no network %q: see `overlayctl network ls`", target)
	}
	t := n.member.cp.Tables()
	if x, err := service.FindNetwork(t, "target", target); err == nil {
		spec.Vni = x.Vni
		return spec, "", nil
	}
	networks, name := t.Networks(), target
	if before, behind, ok := strings.Cut(target, "/"); ok {
		x, err := service.FindNetwork(t, "target", before)
		if err != nil {
			return nil, "", err
		}
		networks, name = []*statev1.Network{x}, behind
	}
	var found []string
	ip, _ := netip.ParseAddr(name)
	for _, x := range networks {
		e := t.Endpoint(name)
		if e.GetNetwork() != x.Id {
			e = cmp.Or(t.EndpointByName(x.Id, name), t.EndpointByIP(x.Id, ip))
		}
		if e != nil {
			spec.Vni, spec.Mac, at = x.Vni, e.Mac, e.Node
			found = append(found, x.Name+"/"+name)
		}
	}
	switch len(found) {
	case 0:
		return nil, "", api.Errorf(api.NotFound, "target", "there is no network or endpoint %q: see `overlayctl network ls` and `overlayctl endpoint ls`", target)
	case 1:
		return spec, at, nil
	}
	return nil, "", api.Errorf(api.Conflict, "target", "%d networks have an endpoint %q: choose from %s", len(found), target, strings.Join(found, ", "))
}
