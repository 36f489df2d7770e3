package policies

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/coverage"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// freshTime is how long a listing waits for the managers. It then shows this host's replica.
const freshTime = 1500 * time.Millisecond

// ListPolicies includes those of networks that do not exist.
func (s *Service) ListPolicies(ctx context.Context, req *overlaydv1.ListPoliciesRequest) (*overlaydv1.ListPoliciesResponse, error) {
	if self, _ := s.Cluster.Self(); self == "" {
		return nil, api.ErrNotMember()
	}
	soon, cancel := context.WithTimeout(ctx, freshTime)
	defer cancel()
	_ = s.Cluster.Fresh(soon)
	if err := s.Agent.CatchUp(ctx); err != nil {
		return nil, convert.APIError(err)
	}
	keys := []string{policyfile.NetworkKey(req.Network), s.key(req.Network)}
	if n := s.network(keys[1]); n != nil {
		keys = append(keys, n.Name)
	}
	wanted := func(network string) bool { return req.Network == "" || slices.Contains(keys, network) }

	res, worlds := new(overlaydv1.ListPoliciesResponse), s.worlds(proposal{}, true)
	all := slices.Concat(describe(&policy.World{Policies: s.waiting()}, netpolicy.Bridged), describe(s.Pods.World(), netpolicy.Kubernetes))
	for _, w := range worlds {
		all = append(all, describe(w, netpolicy.Bridged)...)
	}
	res.Policies = slices.DeleteFunc(all, func(p *overlaydv1.Policy) bool { return !wanted(p.Network) })
	if req.Gaps {
		res.Gaps = gapMessages(slices.DeleteFunc(s.clusterGaps(ctx, worlds), func(g coverage.Gap) bool { return !wanted(g.Network) }))
	}
	slices.SortFunc(res.Policies, func(a, b *overlaydv1.Policy) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Source, b.Source), cmp.Compare(a.Name, b.Name))
	})
	return res, nil
}

// describe lists the policies of a world, which may be nil.
func describe(w *policy.World, r netpolicy.Runtime) (out []*overlaydv1.Policy) {
	if w == nil {
		return nil
	}
	for i := range w.Policies {
		out = append(out, describePolicy(w, &w.Policies[i], r))
	}
	return out
}

// describePolicy converts a policy for the API, with the number of subjects that it selects.
func describePolicy(w *policy.World, p *policy.Policy, r netpolicy.Runtime) *overlaydv1.Policy {
	shown := &overlaydv1.Policy{
		Network: p.Group,
		Name:    p.Name,
		Source:  "file",
		Mode:    policyfile.Enforce,
		Select:  p.Selector.Text(r.All()),
	}
	if r == netpolicy.Kubernetes {
		shown.Source = "kubernetes"
	} else if p.Selector.ID != "" {
		shown.Source = "label"
	}
	if p.Audit {
		shown.Mode = policyfile.Audit
	}
	if p.External {
		shown.Scope = new(policyfile.ScopeAll)
	}
	if p.DeniesMetadata {
		shown.Metadata = new(policyfile.Deny)
	}
	for k := range w.Subjects {
		if p.Selects(&w.Subjects[k]) {
			shown.Selected++
		}
	}
	for d, texts := range []*[]string{policy.Ingress: &shown.Ingress, policy.Egress: &shown.Egress} {
		if p.Isolates[d] {
			shown.Isolates = append(shown.Isolates, policy.Direction(d).String())
			for _, rule := range p.Rules[d] {
				*texts = append(*texts, rule.Text(r.All()))
			}
		}
	}
	return shown
}

// ExplainContainer returns the step of `overlayctl explain`, or nil.
func (s *Service) ExplainContainer(e *statev1.Endpoint, d policy.Direction, p policy.Connection) *overlaydv1.Step {
	w := s.Agent.Policies.World(e.Network)
	_, id, local := s.Agent.InVTEP(e)
	if local && s.Cluster.Tables().Network(e.Network).GetIngress() {
		return s.explainMesh(id, d, p)
	}
	if w == nil || len(w.Subjects) == 0 || !local {
		return nil
	}
	i := slices.IndexFunc(w.Subjects, func(s policy.Subject) bool { return s.ID == id })
	if i < 0 {
		return nil
	}
	step := s.step(w, &w.Subjects[i], d, p)
	gaps := s.gapsOf(e.Network, w, id)
	switch {
	case gaps == "":
		return step
	case step == nil:
		return verdict.Passes(cause.CheckPolicy, fmt.Sprintf("no policy isolates the %v of %s", d, w.Subjects[i].Name), gaps)
	}
	step.Reason += "; but " + gaps
	return step
}

// gapsOf words the unintended gaps of a local container, and those of the policies of its network. It returns "" if there is none.
func (s *Service) gapsOf(network string, w *policy.World, subject string) string {
	const most = 3
	ctx, cancel := context.WithTimeout(context.Background(), freshTime)
	defer cancel()
	snapshot := s.snapshot(ctx, map[string]*policy.World{network: w})
	snapshot.Containers = slices.DeleteFunc(snapshot.Containers, func(c coverage.Container) bool {
		return !slices.ContainsFunc(c.Subjects, func(x policy.Subject) bool { return x.ID == subject })
	})
	// A policy that selects nothing may be meant for a container that has no other.
	if len(snapshot.Containers) == 1 && !snapshot.Protected(&snapshot.Containers[0]) {
		snapshot.Complete = slices.Collect(maps.Keys(snapshot.Worlds))
	}
	var problems []string
	for _, g := range coverage.Gaps(&snapshot.Snapshot) {
		if !g.Kind.Intended() && len(problems) < most {
			problems = append(problems, g.Problem())
		}
	}
	return strings.Join(problems, "; ")
}

// ExplainPod returns the step of `overlayctl explain`, or nil.
func (s *Service) ExplainPod(d policy.Direction, p policy.Connection) *overlaydv1.Step {
	if w := s.Pods.World(); w != nil {
		return netpolicy.Kubernetes.Step(w, w.At(p.Peer(1-d)), d, p)
	}
	return nil
}
