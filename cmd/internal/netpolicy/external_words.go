package netpolicy

import (
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
)

// External is the verdict on one of Docker's own interfaces, in terms of the container's networks.
type External struct {
	policy.Verdict // its policies are those of the networks
	policy.Member  // the container on the network of the first of them; zero without one
	Interface      *policy.Subject
}

// DecideExternal is World.Decide for a subject of x.
func DecideExternal(x *policy.Derived, s *policy.Subject, d policy.Direction, conn policy.Connection) External {
	out := External{Verdict: x.Decide(s, d, conn), Interface: s}
	if out.Allowing != nil {
		out.Allowing = x.Origins(s, out.Allowing)[0].Policy
	}
	origins := x.Origins(s, out.Isolating...)
	out.Isolating = nil
	for _, o := range origins {
		if !slices.Contains(out.Isolating, o.Policy) {
			out.Isolating = append(out.Isolating, o.Policy)
		}
	}
	if len(origins) > 0 {
		out.Member = origins[0].Member
	}
	return out
}

// ExternalStep is Runtime.Step for an interface of a policy.External world. where names the interface.
func ExternalStep(x *policy.Derived, s *policy.Subject, d policy.Direction, conn policy.Connection, where string) *overlaydv1.Step {
	v := DecideExternal(x, s, d, conn)
	container := s.Name + " on " + where
	switch {
	case v.Allowing != nil:
		return verdict.Passes(cause.CheckPolicy, "the "+d.String()+" of "+container+" is allowed", "by "+Bridged.Title(v.Allowing))
	case v.Denied && s.Closed[d]:
		return verdict.Drops(cause.StepPolicyPending, cause.Args{"direction": d, "container": container})
	case !v.Denied && !v.Audited:
		return nil
	}
	conn = x.AtTarget(s, d, conn)
	// A new rule counts only on a network that has a policy with that scope.
	own := slices.DeleteFunc(slices.Clone(v.Isolating), func(p *policy.Policy) bool { return p.Group != v.Subject.Group })
	q := request{world: v.World, subject: v.Subject, direction: d, packet: conn}
	q.verdict = policy.Verdict{Isolating: own, Audited: v.Audited}
	who := conn.Peer(d).String()
	if peer := x.At(conn.Peer(d)); peer != nil && peer.Host {
		who, q.isHost = "the host", true
	}
	args := cause.Args{
		"direction": d, "container": container, "policies": strings.Join(Bridged.Titles(v.Isolating), ", "),
		"port": conn.Destination(), "preposition": peersKey(d), "peer": who,
	}
	if v.Disputed {
		return verdict.Drops(cause.StepPolicyHeld, args)
	}
	args["advice"] = q.containerFix()
	if v.Audited {
		return verdict.Warns(cause.StepPolicyAudited, args)
	}
	return verdict.Drops(cause.StepPolicy, args)
}

// MetadataStep is ExternalStep for a policy.Metadata world. It returns nil unless that denies or audits the connection.
func MetadataStep(x *policy.Derived, s *policy.Subject, conn policy.Connection) *overlaydv1.Step {
	v := DecideExternal(x, s, policy.Egress, conn)
	args := cause.Args{"container": s.Name, "policies": strings.Join(Bridged.Titles(v.Isolating), ", "), "peer": conn.Dst}
	switch {
	case v.Denied:
		return verdict.Drops(cause.StepPolicyMetadata, args)
	case v.Audited:
		return verdict.Warns(cause.StepPolicyMetadataAudited, args)
	}
	return nil
}
