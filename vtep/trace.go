package vtep

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/vtep/internal/trace"
)

// openTrace gives package trace its view of the VTEP. The fast path is open.
func (v *VTEP) openTrace() {
	view := func(n *network) trace.Network {
		return trace.Network{Tables: n.fwd, Device: n.cfg.Device, Sandbox: n.sandbox, Gateways: n.cfg.Gateways, Routed: n.routed.Load()}
	}
	v.trace = &trace.Host{
		Tables: v.tables, Samples: v.samples, Start: v.start, Port: v.cfg.Underlay.Port, Fast: v.fast, Log: v.log, Attachments: v.Attachments,
		Network: func(name string) (trace.Network, error) {
			n, err := v.named(name)
			if err != nil {
				return trace.Network{}, err
			}
			return view(n), nil
		},
		Networks: func() (all []trace.Network) {
			for _, n := range v.all() {
				all = append(all, view(n))
			}
			return all
		},
		Source: func(id fdb.VTEPID) (local netip.Addr) {
			v.sendMu.RLock()
			defer v.sendMu.RUnlock()
			if int(id) < len(v.dests) && v.dests[id].Endpoint != nil {
				local = v.dests[id].Endpoint.Local
			}
			return local
		},
	}
	v.flows = trace.NewFlows(v.trace)
}

// Flows returns the flows sent by this host's containers. The VTEP samples packets for 15 s after each call.
func (v *VTEP) Flows() []Flow { return v.flows.List() }

// Flow is the traffic from one address to another on a network.
type Flow = trace.Flow
