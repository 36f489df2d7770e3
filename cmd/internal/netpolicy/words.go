package netpolicy

import (
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/coverage"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// Runtime says how people write a world's policies.
type Runtime bool

// The values of Runtime.
const (
	Bridged    Runtime = false
	Kubernetes Runtime = true
)

// All is the word for a selector without conditions.
func (r Runtime) All() string {
	if r == Kubernetes {
		return "all pods"
	}
	return policyfile.Containers
}

// Title names a policy.
func (r Runtime) Title(p *policy.Policy) string {
	if r == Kubernetes {
		return "NetworkPolicy " + p.Group + "/" + p.Name
	}
	return coverage.Title(p)
}

// Titles names the first few of some policies.
func (r Runtime) Titles(all []*policy.Policy) (titles []string) {
	const most = 5
	for _, p := range all[:min(len(all), most)] {
		titles = append(titles, r.Title(p))
	}
	if len(all) > most {
		titles = append(titles, fmt.Sprintf("%d more", len(all)-most))
	}
	return titles
}

// Step explains the decision of a local subject's policies. It returns nil if none isolates it. s may be nil.
func (r Runtime) Step(w *policy.World, s *policy.Subject, d policy.Direction, p policy.Connection) *overlaydv1.Step {
	v := w.Decide(s, d, p)
	switch {
	case s == nil || !s.Local:
		return nil
	case v.Allowing != nil:
		return verdict.Passes(cause.CheckPolicy, fmt.Sprintf("the %v of %s is allowed", d, s.Name), "by "+r.Title(v.Allowing))
	case v.Denied && s.Closed[d]:
		return verdict.Drops(cause.StepPolicyPending, cause.Args{"direction": d, "container": s.Name})
	case !v.Denied && !v.Audited:
		return nil
	}
	peer := w.At(p.Peer(d))
	who := p.Peer(d).String()
	if peer != nil && !peer.Host {
		who = peer.Name
	}
	args := cause.Args{
		"direction": d, "container": s.Name, "policies": strings.Join(r.Titles(v.Isolating), ", "),
		"port": p.Destination(), "preposition": peersKey(d), "peer": who,
	}
	q := request{world: w, subject: s, peer: peer, direction: d, packet: p, verdict: v}
	if v.Disputed {
		return verdict.Drops(cause.StepPolicyHeld, args)
	}
	if r == Kubernetes {
		args["advice"] = q.podFix()
	} else {
		args["advice"] = q.containerFix()
	}
	if v.Audited {
		return verdict.Warns(cause.StepPolicyAudited, args)
	}
	return verdict.Drops(cause.StepPolicy, args)
}

func peersKey(d policy.Direction) string {
	return [...]string{policy.Ingress: "from", policy.Egress: "to"}[d]
}
