package explain

import (
	"cmp"
	"context"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// maySend refuses a worker's request to send a test packet from this host on an encrypted network. The worker would
// send in the name of another host's container.
func (x *Explainer) maySend(ctx context.Context, req *overlaydv1.ExplainRequest, from *statev1.Endpoint) error {
	n := x.Cluster.Tables().Network(from.Network)
	if _, worker := x.Cluster.CallingWorker(ctx); worker && req.Send && n.GetEncrypted() {
		return api.Errorf(api.Refused, "send", "network %s is encrypted, and a worker cannot send test packets from other hosts: "+
			"run the command on a manager or on that host, or leave out --send", n.Name)
	}
	return nil
}

// mayWatch lets a worker watch an encrypted network only for packets of its own endpoints. Otherwise it could find out
// which connections other hosts have.
func (x *Explainer) mayWatch(ctx context.Context, to *statev1.Endpoint, p vtep.Packet) error {
	t := x.Cluster.Tables()
	n := t.Network(to.Network)
	caller, isWorker := x.Cluster.CallingWorker(ctx)
	if !isWorker || !n.GetEncrypted() {
		return nil
	}
	sender := cmp.Or(t.EndpointByIP(n.Id, p.Src), pods.At(t, "", p.Src.String()))
	if sender.GetNode() != caller {
		return api.Errorf(api.Refused, "",
			"network %s is encrypted, and a worker can watch it only for packets of its own endpoints there", n.Name)
	}
	return nil
}

// maySeeOthers reports whether the caller may learn about more than the watched endpoint's own interface. A worker may not, if this
// host has an endpoint on an encrypted network.
func (x *Explainer) maySeeOthers(ctx context.Context) bool {
	t := x.Cluster.Tables()
	_, worker := x.Cluster.CallingWorker(ctx)
	encrypted := func(e *statev1.Endpoint) bool { return t.Network(e.Network).GetEncrypted() }
	return !worker || !slices.ContainsFunc(t.Endpoints("", x.selfID()), encrypted)
}
