package explain

import (
	"context"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep"
)

// lookout is how long a packet that was sent is looked out for.
const lookout = 2 * time.Second

// send has the container send such a packet, and returns where it was seen.
func (w *walk) send(ctx context.Context, host Host, p vtep.Packet) ([]*overlaydv1.Sighting, error) {
	network, id, _ := w.Directory.InVTEP(w.from)
	shot, err := host.Aim(network, id, p)
	if err != nil {
		return []*overlaydv1.Sighting{{Node: w.self(), Place: w.container(w.from), Drop: err.Error()}}, nil
	}
	defer shot.Close()
	near, err := host.Spot(network, id, shot.Packet)
	if err != nil {
		return nil, err
	}
	defer near.Close()
	var refused string
	fire := func() {
		if err := shot.Fire(); err != nil {
			refused = "its kernel: " + err.Error()
		}
	}
	var far []*overlaydv1.Sighting
	if outside(w.to) {
		fire()
	} else if far, err = w.watched(ctx, shot.Packet, fire); err != nil {
		far = []*overlaydv1.Sighting{{Node: w.nodeName(w.to.Node), Place: w.container(w.to), Drop: "nobody could look: " + err.Error()}}
	}
	if refused == "" {
		wait, cancel := context.WithTimeout(ctx, lookout)
		near.Await(wait)
		cancel()
	}
	port, inside := near.Seen()
	out := []*overlaydv1.Sighting{
		{Node: w.self(), Place: w.container(w.from), Seen: inside, Drop: refused},
		{Node: w.self(), Place: w.place(w.from), Seen: port, Drop: reasonText(near.Dropped())},
	}
	return append(out, far...), nil
}

// watched has the host of the destination look out for a packet while fire sends it.
func (w *walk) watched(ctx context.Context, p vtep.Packet, fire func()) (seen []*overlaydv1.Sighting, err error) {
	req := &peerv1.WatchRequest{Endpoint: w.to.Id, Packet: p.Bytes(0)}
	began := false
	take := func(res *peerv1.WatchResponse) error {
		if !began {
			began = true
			fire()
			return nil
		}
		seen = res.Sightings
		return nil
	}
	if self, _ := w.Cluster.Self(); w.to.Node == self {
		err = w.Watches(ctx, req, take)
	} else {
		err = w.Cluster.AskExplainer(ctx, w.to.Node, func(ctx context.Context, c peerv1connect.ExplainServiceClient) error {
			stream, err := c.Watch(ctx, req)
			if err != nil {
				return err
			}
			defer stream.Close()
			for stream.Receive() {
				_ = take(stream.Msg()) // which has no error
			}
			return stream.Err()
		})
	}
	for _, s := range seen {
		s.Node = w.nodeName(w.to.Node) // whatever it says
	}
	if !began {
		fire()
	}
	return seen, err
}

// Watches implements controlplane.Explainer.
func (x *Explainer) Watches(ctx context.Context, req *peerv1.WatchRequest, seen func(*peerv1.WatchResponse) error) error {
	p, err := vtep.ParsePacket(req.Packet)
	if err != nil {
		return api.Errorf(api.Invalid, "packet", "%w", err)
	}
	host, to := x.Host(), x.Cluster.Tables().Endpoint(req.Endpoint)
	if to == nil {
		return unknownEnd("endpoint", req.Endpoint)
	}
	if err := x.mayWatch(ctx, to, p); err != nil {
		return err
	}
	network, id, ok := x.Directory.InVTEP(to)
	if !ok || host == nil {
		return api.Errorf(api.Refused, "", "%w", errDetached)
	}
	s, err := host.Spot(network, id, p)
	if err != nil {
		return api.Errorf(api.Refused, "", "%w", err)
	}
	defer s.Close()
	if err := seen(&peerv1.WatchResponse{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, lookout)
	defer cancel()
	s.Await(ctx)
	port, inside := s.Seen()
	return seen(&peerv1.WatchResponse{Sightings: []*overlaydv1.Sighting{
		{Place: x.place(to), Seen: port, Drop: reasonText(s.Dropped())}, {Place: x.container(to), Seen: inside},
	}})
}

// place is what the network of an endpoint is called.
func (x *Explainer) place(e *statev1.Endpoint) string {
	return "network " + x.Cluster.Tables().Network(e.Network).GetName()
}

func reasonText(r forward.DropReason) string {
	if r == forward.NotDropped {
		return ""
	}
	return r.String()
}
