package policies

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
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
	t, res, key, exists := s.Cluster.Tables(), new(overlaydv1.ListPoliciesResponse), policyfile.NetworkKey(req.Network), map[string]bool{}
	for _, n := range t.Networks() {
		for _, k := range netpolicy.Keys(n) {
			exists[k] = true
		}
		if key == "" || slices.Contains(netpolicy.Keys(n), key) {
			res.Policies = append(res.Policies, describe(s.Agent.Policies.World(n.Id), netpolicy.Bridged)...)
		}
	}
	waiting := new(policy.World)
	for _, stored := range t.Policies() {
		if !exists[stored.Network] {
			p, _ := policyfile.Load(stored.Network, stored.Name, stored.Spec) // it shows what is in force
			waiting.Policies = append(waiting.Policies, p)
		}
	}
	for _, p := range append(describe(waiting, netpolicy.Bridged), describe(s.Pods.World(), netpolicy.Kubernetes)...) {
		if key == "" || key == p.Network {
			res.Policies = append(res.Policies, p)
		}
	}
	slices.SortFunc(res.Policies, func(a, b *overlaydv1.Policy) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Source, b.Source), cmp.Compare(a.Name, b.Name))
	})
	return res, nil
}

// describe lists the policies of a world, which may be nil.
func describe(w *policy.World, r netpolicy.Runtime) (out []*overlaydv1.Policy) {
	for i := 0; w != nil && i < len(w.Policies); i++ {
		p := &w.Policies[i]
		shown := &overlaydv1.Policy{Network: p.Group, Name: p.Name, Source: "file", Mode: policyfile.Enforce, Select: p.Selector.Text(r.All())}
		if r == netpolicy.Kubernetes {
			shown.Source = "kubernetes"
		} else if p.Selector.ID != "" {
			shown.Source = "label"
		}
		if p.Audit {
			shown.Mode = policyfile.Audit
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
		out = append(out, shown)
	}
	return out
}

// ListDenials reads the kernel's records.
func (s *Service) ListDenials(context.Context, *overlaydv1.ListDenialsRequest) (*overlaydv1.ListDenialsResponse, error) {
	res := new(overlaydv1.ListDenialsResponse)
	for _, n := range s.Cluster.Tables().Networks() {
		all, err := s.Agent.Policies.Denials(n)
		if err != nil {
			return nil, api.Errorf(api.Refused, "", "network %s: %w", n.Name, err)
		}
		addDenials(res, all, s.Agent.Policies.World(n.Id), netpolicy.Bridged, n.Name)
	}
	if w := s.Pods.World(); w != nil {
		all, err := ruleset.ReadDenials()
		if err != nil {
			return nil, api.Errorf(api.Refused, "", "%w", err)
		}
		addDenials(res, all, w, netpolicy.Kubernetes, "")
	}
	slices.SortFunc(res.Denials, func(a, b *overlaydv1.Denial) int {
		return cmp.Or(cmp.Compare(b.Packets, a.Packets), cmp.Compare(a.Destination, b.Destination), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Source, b.Source))
	})
	return res, nil
}

// addDenials leaves out what the policies allow by now.
func addDenials(res *overlaydv1.ListDenialsResponse, all []enforce.Denial, w *policy.World, r netpolicy.Runtime, network string) {
	if len(all) == 0 || w == nil {
		return
	}
	res.Incomplete = res.Incomplete || len(all) >= enforce.MaxDenials
	at := map[netip.Addr]*policy.Subject{}
	for i := range w.Subjects {
		for _, a := range w.Subjects[i].Addresses {
			at[a] = &w.Subjects[i]
		}
	}
	name := func(a netip.Addr) string { return cmp.Or(at[a], new(policy.Subject)).Name }
	for _, d := range all {
		shown := &overlaydv1.Denial{
			Network: network, Direction: d.Direction.String(), Audit: d.Audit, Port: d.Destination().String(), Packets: d.Packets,
			Source: d.Src.String(), SourceName: name(d.Src), Destination: d.Dst.String(), DestinationName: name(d.Dst),
		}
		if s := at[d.Peer(1-d.Direction)]; s != nil {
			v := w.Decide(s, d.Direction, d.Packet)
			if !v.Denied && !v.Audited {
				continue
			}
			shown.Network, shown.Policies = s.Group, r.Titles(v.Isolating)
		}
		res.Denials = append(res.Denials, shown)
	}
}

// ExplainContainer returns the step of `overlayctl explain`, or nil.
func (s *Service) ExplainContainer(e *statev1.Endpoint, d policy.Direction, p policy.Packet) *overlaydv1.Step {
	w := s.Agent.Policies.World(e.Network)
	_, id, local := s.Agent.InVTEP(e)
	if w == nil || !local {
		return nil
	}
	if i := slices.IndexFunc(w.Subjects, func(s policy.Subject) bool { return s.ID == id }); i >= 0 {
		return netpolicy.Bridged.Step(w, &w.Subjects[i], d, p)
	}
	return nil
}

// ExplainPod returns the step of `overlayctl explain`, or nil.
func (s *Service) ExplainPod(d policy.Direction, p policy.Packet) *overlaydv1.Step {
	if w := s.Pods.World(); w != nil {
		return netpolicy.Kubernetes.Step(w, w.At(p.Peer(1-d)), d, p)
	}
	return nil
}
