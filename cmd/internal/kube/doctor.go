package kube

import (
	"context"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/firewall"
)

// findingsSource is the source of doctor's findings among the problems.
const findingsSource = "findings"

// doctor turns the findings of `overlayctl doctor` into Events of the Nodes to fix.
type doctor struct {
	kube     *client
	daemon   *api.Client
	problems *problems

	seen map[[2]string]bool // reason and Node, in the last run
}

// reconcile asks on the leader, which merges the findings of all nodes. While there is none, each manager asks.
func (d *doctor) reconcile(ctx context.Context) error {
	var res *overlaydv1.DiagnoseResponse
	if view, err := d.daemon.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{}); err == nil && view.Raft != nil && (leads(view) || view.Raft.Leader == "") {
		if res, err = d.daemon.Diagnose(ctx, &overlaydv1.DiagnoseRequest{Cluster: true}); err != nil {
			return daemonProblem("run doctor", err)
		}
	}
	var reports []*report
	nodes, seen := byMemberName(d.kube.cachedNodes()), map[[2]string]bool{}
	for _, f := range res.GetFindings() {
		reason := ""
		for word := range strings.FieldsFuncSeq(f.Check, func(r rune) bool { return r == '_' }) {
			reason += strings.ToUpper(word[:1]) + word[1:]
		}
		for _, name := range append([]string{f.Node}, f.OtherNodes...) {
			if key := [2]string{reason, name}; nodes[name] != nil && !strings.HasPrefix(f.Check, ownCheck) {
				if seen[key] = true; d.seen[key] { // a finding of one run may be a pod that is being replaced
					text := api.FindingLine(&overlaydv1.Finding{Problem: f.Problem, Effect: f.Effect})
					if name != f.Node {
						text = "as on " + f.Node + ": " + text
					}
					reports = append(reports, &report{problem: problem{reason, text, f.Remedy}, node: nodes[name].Name, weight: f.Weight, since: time.Now().Add(-grace)})
				}
			}
		}
	}
	d.seen = seen
	d.problems.replace(findingsSource, reports)
	return nil
}

// policyRules matches the tables and chains of kube-router, kube-network-policies and Calico.
var policyRules = regexp.MustCompile(`^KUBE-ROUTER-FORWARD$|^kube-router|network-policies$|^cali-FORWARD$|^calico$`)

// policyCheck finds NetworkPolicies that no controller enforces on this node.
type policyCheck struct {
	kube     *client
	enforced time.Time // when a controller's rules were last seen; they can be large
}

func (p *policyCheck) reconcile(context.Context) error {
	if len(p.kube.policies.ListKeys()) == 0 || time.Since(p.enforced) < time.Minute {
		return nil
	}
	_, noCilium := net.InterfaceByName("cilium_host")
	found := noCilium == nil
	rules, err := firewall.Read(func(c *firewall.Chain) bool {
		found = found || policyRules.MatchString(c.Table.Name)
		return c.Name == "FORWARD" && c.Table.Name == "filter"
	})
	if err != nil {
		return err
	}
	if found || slices.ContainsFunc(rules.Chains, func(c *firewall.Chain) bool { return slices.ContainsFunc(c.Table.Chains(), policyRules.MatchString) }) {
		p.enforced = time.Now()
		return nil
	}
	return &problem{"PolicyNotEnforced", "NetworkPolicies exist, but nothing enforces them on this node, so its pods accept all connections",
		"run a policy controller beside overlayd, such as kube-router with --run-firewall: see docs/kubernetes.md"}
}
