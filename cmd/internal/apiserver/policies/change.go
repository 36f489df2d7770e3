package policies

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// maxChange keeps a command within the size of a request between nodes, in bytes.
const maxChange = 60 << 10

// Service answers for one node.
type Service struct {
	Cluster *controlplane.Node
	Agent   *agent.Agent
	Pods    *netpolicy.Pods
}

// network returns the network whose policies are stored under a key, or nil.
func (s *Service) network(key string) *statev1.Network {
	for _, n := range s.Cluster.Tables().Networks() {
		if slices.Contains(netpolicy.Keys(n), key) || n.Name == key {
			return n
		}
	}
	return nil
}

// ApplyPolicies returns when this host enforces them.
func (s *Service) ApplyPolicies(ctx context.Context, req *overlaydv1.ApplyPoliciesRequest) (*overlaydv1.ApplyPoliciesResponse, error) {
	file, err := policyfile.Parse(req.File)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "", "%w", err)
	}
	if err := s.Cluster.Fresh(ctx); err != nil {
		return nil, convert.APIError(err)
	}
	t, n := s.Cluster.Tables(), s.network(file.Network)
	var endpoints []*statev1.Endpoint
	if n != nil {
		endpoints = t.Endpoints(n.Id, "")
	}
	switch {
	case n.GetIngress():
		return nil, api.Errorf(api.Refused, "", "%s is the ingress network, on which only published ports are open: name the network of the services", n.Name)
	case slices.ContainsFunc(endpoints, func(e *statev1.Endpoint) bool { return len(convert.Blocks(e)) > 0 }):
		return nil, api.Errorf(api.Refused, "", "%s is a routed network, whose containers overlayd does not know by name: on Kubernetes, use a NetworkPolicy", n.Name)
	}
	stored, set, res := map[string]string{}, new(statev1.SetPolicies), new(overlaydv1.ApplyPoliciesResponse)
	for _, p := range t.Policies() {
		if p.Network == file.Network {
			stored[p.Name] = p.Spec
		}
	}
	for _, p := range file.Policies {
		change := &overlaydv1.PolicyChange{Network: file.Network, Name: p.Name, Action: "unchanged"}
		if res.Changes = append(res.Changes, change); stored[p.Name] == p.Spec {
			continue
		}
		if change.Action = "replaced"; stored[p.Name] == "" {
			change.Action = "created"
		}
		set.Put = append(set.Put, &statev1.Policy{Network: file.Network, Name: p.Name, Spec: p.Spec})
	}
	if size := proto.Size(set); size > maxChange {
		return nil, api.Errorf(api.Invalid, "", "the new and changed policies have %d KiB, and the limit is %d: split the file", size>>10, maxChange>>10)
	}
	if !req.DryRun && len(set.Put) > 0 {
		if err := s.propose(ctx, set); err != nil {
			return nil, err
		}
	}
	if n == nil {
		res.Warnings = []string{fmt.Sprintf("there is no network %s yet, so the policies wait for it: check the name in `overlayctl network ls`", file.Network)}
	} else {
		res.Warnings = warnings(n, file, s.Agent.Policies.World(n.Id), slices.ContainsFunc(endpoints, func(e *statev1.Endpoint) bool { return e.Container.GetName() != "" }))
	}
	return res, nil
}

// warnings names what is valid, and probably not what the author means. w may be nil.
func warnings(n *statev1.Network, file *policyfile.File, w *policy.World, docker bool) (out []string) {
	names, egress := map[string]bool{}, false
	for i := 0; w != nil && i < len(w.Subjects); i++ {
		for _, name := range w.Subjects[i].Names {
			names[name] = true
		}
	}
	var absent []string
	for _, p := range file.Policies {
		selectors := []policy.Selector{p.Selector}
		for _, r := range slices.Concat(p.Rules[:]...) {
			for _, peer := range r.Peers {
				selectors = append(selectors, peer.Subjects)
			}
		}
		for _, s := range selectors {
			if s.Name != "" && !names[s.Name] {
				names[s.Name], absent = true, append(absent, s.Name)
			}
		}
		egress = egress || p.Isolates[policy.Egress]
	}
	if len(absent) > 0 {
		out = append(out, fmt.Sprintf("no container on network %s has these names now: %s", n.Name, agent.FirstOf(absent, 10)))
	}
	if egress && n.WayOut && (docker || n.Docker != nil) {
		out = append(out, "Docker's containers reach the outside by docker_gwbridge, which no policy covers: make the network internal to close that")
	}
	return out
}

func (s *Service) propose(ctx context.Context, set *statev1.SetPolicies) error {
	if _, err := s.Cluster.Propose(ctx, &statev1.Command{Kind: &statev1.Command_SetPolicies{SetPolicies: set}}); err != nil {
		return convert.APIError(err)
	}
	return convert.APIError(s.Agent.CatchUp(ctx))
}

// RemovePolicies returns when this host no longer enforces them.
func (s *Service) RemovePolicies(ctx context.Context, req *overlaydv1.RemovePoliciesRequest) (*overlaydv1.RemovePoliciesResponse, error) {
	if err := s.Cluster.Fresh(ctx); err != nil {
		return nil, convert.APIError(err)
	}
	keys := []string{policyfile.NetworkKey(req.Network)}
	keys = append(keys, netpolicy.Keys(s.network(keys[0]))...)
	set, missing := new(statev1.SetPolicies), map[string]bool{}
	for _, name := range req.Names {
		missing[name] = true
	}
	for _, p := range s.Cluster.Tables().Policies() {
		if _, named := missing[p.Name]; named && slices.Contains(keys, p.Network) {
			set.Remove, missing[p.Name] = append(set.Remove, &statev1.Policy{Network: p.Network, Name: p.Name}), false
		}
	}
	switch i := slices.IndexFunc(req.Names, func(name string) bool { return missing[name] }); {
	case i >= 0: // asking the managers would raise the cluster version
		return nil, api.Errorf(api.NotFound, "", "network %.80q has no policy %.80q from a file: see `overlayctl policy list`", req.Network, req.Names[i])
	case len(set.Remove) == 0 || proto.Size(set) > maxChange:
		return nil, api.Errorf(api.Invalid, "names", "there are none, or too many for one request: give 1 to 400")
	}
	return new(overlaydv1.RemovePoliciesResponse), s.propose(ctx, set)
}

// ReloadPodPolicies implements overlayd.v1.PolicyService.
func (s *Service) ReloadPodPolicies(context.Context, *overlaydv1.ReloadPodPoliciesRequest) (*overlaydv1.ReloadPodPoliciesResponse, error) {
	if err := s.Pods.Reload(); err != nil {
		return nil, api.Errorf(api.Refused, "", "%w", err)
	}
	return new(overlaydv1.ReloadPodPoliciesResponse), nil
}
