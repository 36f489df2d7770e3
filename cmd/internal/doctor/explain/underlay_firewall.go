package explain

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/vtep"
)

// underlayRule returns the step for a rule of this host that drops VXLAN to or from a peer, or nil. It checks the direction of the
// request first. client means that this is the client's host.
func (x *Explainer) underlayRule(host Host, peer netip.Addr, client bool) *overlaydv1.Step {
	self, paths := x.Cluster.Tables().Node(x.selfID()), host.Paths()
	i := slices.IndexFunc(paths, func(p vtep.PathStatus) bool { return p.Peer == peer || p.Remote == peer && !p.Relay.IsValid() })
	if i < 0 || !paths[i].Local.IsValid() || paths[i].Port != 0 || paths[i].TLS { // then other ports and conntrack decide
		return nil
	}
	path, port := paths[i], uint16(self.GetVxlanPort())
	for _, outgoing := range []bool{client, !client} {
		p := vtep.Packet{Src: path.Remote, Dst: path.Local, Protocol: header.ProtoUDP, SrcPort: tracePort, DstPort: port}
		allow := fix.Rule{Protocol: "udp", Port: port, Src: fix.Hosts([]netip.Addr{path.Remote}), Via: path.Device}
		if outgoing {
			p.Src, p.Dst = p.Dst, p.Src
			allow.Src, allow.Dst, allow.Via = nil, allow.Src, ""
		}
		r, err := host.Pass("", p)
		if err != nil || r.Dropped || !r.Stack.Request.Dropped { // the path's own problem covers overlayd's rules
			continue
		}
		rule := r.Stack.Request.Rule
		s := verdict.Drops(cause.StepUnderlayRule, cause.Args{
			"outgoing": outgoing, "reply": outgoing != client, "rule": rule.String(), "port": port, "peer": path.Remote,
			"commands": cmp.Or(fix.At(rule).Allow(fix.Host(), allow).String(), "see `"+rule.List()+"`"),
		})
		s.Reply = outgoing != client
		return verdict.At(self.GetName(), trace.HostName, s)[0]
	}
	return nil
}

// firstRule returns the result of underlayRule that a connection meets first, or nil. heard means that probes reach the server's host.
func firstRule(heard bool, near, far *overlaydv1.Step) *overlaydv1.Step {
	for _, s := range []*overlaydv1.Step{near, far} {
		if s != nil && !s.Reply && !heard {
			return s
		}
	}
	for _, s := range []*overlaydv1.Step{far, near} {
		if s.GetReply() {
			return s
		}
	}
	return nil
}
