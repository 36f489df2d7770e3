package confirm

import (
	"context"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// checkTime is how long a node may take to get a state and to apply it. It is below askTime, so that the reason for a failure arrives.
const checkTime = 2500 * time.Millisecond

// staleRules has the checks whose failure means that the kernel may have older rules than the replica.
var staleRules = []string{
	"not_forwarding", "network", "routed_network", "policy_kernel", "nat_rules", "service_rules",
	"encrypted_routes", "vxlan_port_rules", "underlay_rules", "underlay_routes",
}

// holds has the checks which say that the host overrules a part of the managers' state. A command that only repeats that state changes
// nothing, so it ends no hold.
var holds = []string{"policy_held", "protection_held"}

// Check says whether this host's kernel enforces the state of a checkpoint. It waits a moment for that.
func (s *Service) Check(ctx context.Context, c *peerv1.Checkpoint) *peerv1.Confirmation {
	ctx, cancel := context.WithTimeout(ctx, checkTime+s.Cluster.Allowance())
	defer cancel()
	if err := s.Cluster.Await(ctx, c); err != nil {
		return &peerv1.Confirmation{Problem: err.Error()}
	}
	findings, err := s.Host.Apply(ctx)
	if err != nil {
		return &peerv1.Confirmation{Problem: "it is still writing its rules"}
	}
	if f := firstOf(findings, staleRules); f != nil {
		return &peerv1.Confirmation{Problem: "it cannot write its rules (" + f.Problem + "): run `overlayctl doctor` there"}
	}
	if f := firstOf(findings, holds); f != nil {
		return &peerv1.Confirmation{Problem: "it keeps an earlier protection (" + f.Problem + "): " + f.Remedy}
	}
	return new(peerv1.Confirmation)
}

// firstOf returns the first finding of one of the checks, or nil.
func firstOf(findings []*overlaydv1.Finding, checks []string) *overlaydv1.Finding {
	for _, f := range findings {
		if slices.Contains(checks, f.Check) {
			return f
		}
	}
	return nil
}
