package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"connectrpc.com/connect"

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
	jobs, err := n.captureJobs(ctx, req)
	if err != nil {
		return err
	}
	if len(jobs) == 1 {
		return outward(ctx, n.captureOn(ctx, jobs[0].node, jobs[0].spec, send))
	}
	totals := missedTotals{byNode: map[string][2]uint64{}}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var running sync.WaitGroup
	for _, job := range jobs {
		running.Go(func() {
			err := n.captureOn(ctx, job.node, job.spec, totals.sum(send))
			if ctx.Err() == nil { // the other captures continue
				if err := send(&overlaydv1.CaptureResponse{Node: job.node.GetName(), Problem: api.Message(err)}); err != nil {
					cancel(err)
				}
			}
		})
	}
	running.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return api.Errorf(api.Unavailable, "", "the capture has stopped on all nodes")
}

// missedTotals adds up the counters of the captures on one node, because a client keeps them by node.
type missedTotals struct {
	mu     sync.Mutex
	byNode map[string][2]uint64
}

// sum returns the send function of one capture.
func (t *missedTotals) sum(send func(*overlaydv1.CaptureResponse) error) func(*overlaydv1.CaptureResponse) error {
	var last [2]uint64
	return func(res *overlaydv1.CaptureResponse) error {
		t.mu.Lock()
		defer t.mu.Unlock()
		total := t.byNode[res.Node]
		for i, count := range []*uint64{&res.Missed, &res.MissedDrops} {
			total[i] += *count - last[i]
			last[i], *count = *count, total[i]
		}
		t.byNode[res.Node] = total
		return send(res)
	}
}

// outward converts err into an API error.
func outward(ctx context.Context, err error) error {
	if _, ok := errors.AsType[*connect.Error](err); ok || ctx.Err() != nil {
		return err
	}
	return api.Errorf(api.Refused, "", "%w", err)
}

// captureOn captures on one node of the cluster; nil is this one.
func (n *node) captureOn(
	ctx context.Context, x *statev1.Node, spec *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error,
) error {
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
				return api.Errorf(api.Refused, "", "network %s is encrypted, and a worker cannot capture it on other hosts: "+
					"run the capture on a manager, or on that host", x.Name)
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
func (n *node) captureHere(
	ctx context.Context, spec *peerv1.CaptureRequest, skipEncrypted bool, send func(*overlaydv1.CaptureResponse) error,
) error {
	f, err := filter.Parse(spec.Filter)
	if err != nil {
		return api.Errorf(api.Invalid, "filter", "%w", err)
	}
	cfg := vtep.CaptureConfig{
		VNI:        addr.VNI(spec.Vni),
		Filter:     f,
		Snap:       int(min(max(spec.SnapLength, 1), api.MaxSnap)),
		SkipSealed: skipEncrypted,
	}
	copy(cfg.MAC[:], spec.Mac)
	cfg.Pod, _ = netip.ParseAddr(spec.Address) // optional
	cfg.PodName = spec.Name
	name := n.member.name(n.name)
	return n.tun.Capture(ctx, cfg, func(c vtep.Captures) error {
		packets := make([]overlaydv1.CapturedPacket, len(c.Packets))
		res := &overlaydv1.CaptureResponse{
			Node:        name,
			Missed:      c.Missed,
			MissedDrops: c.Unseen,
			Packets:     make([]*overlaydv1.CapturedPacket, len(packets)),
		}
		titles := map[string]string{} // the VTEP knows Docker's containers by their addresses
		for i := range packets {
			p, out := &c.Packets[i], &packets[i]
			if _, ok := titles[p.Endpoint]; !ok && n.member != nil {
				ip, _ := netip.ParseAddr(p.Endpoint) // it may be a name already
				titles[p.Endpoint] = n.member.cp.Tables().EndpointByIP(n.member.networkID(p.Network), ip).GetContainer().GetName()
			}
			out.Time = uint64(p.Time.UnixNano())
			out.Network = p.Network
			out.Endpoint = cmp.Or(titles[p.Endpoint], p.Endpoint)
			out.Sent = p.Sent
			out.Length, out.Data = uint32(p.Length), p.Data
			if p.Dropped != forward.NotDropped {
				out.Dropped = p.Dropped.String()
			}
			res.Packets[i] = out
		}
		return send(res)
	})
}
