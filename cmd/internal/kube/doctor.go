package kube

import (
	"context"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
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
		res, err = d.daemon.Diagnose(ctx, &overlaydv1.DiagnoseRequest{Cluster: true})
		if err != nil {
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
				seen[key] = true
				if d.seen[key] { // a finding of one run may be a pod that is being replaced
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
