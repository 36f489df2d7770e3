package migrate

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	// doctorTime bounds one examination of all nodes.
	doctorTime = time.Minute
	// mostExaminations allows for a node that has just joined, and is still measuring its paths.
	mostExaminations = 3
)

// Examination is what the daemons have found on their hosts, and between them.
type Examination struct {
	Filters []*overlaydv1.Finding // about rules that treat the two routing meshes differently
	Checked []string              // the members whose firewalls were searched for such rules
	Paths   []*overlaydv1.PathTest
	Err     error
}

// examine asks the daemons, because only they can read the firewalls of the other nodes, and send from there.
func (m *Migration) examine(ctx context.Context, s *Snapshot) (e Examination) {
	for range mostExaminations {
		soon, cancel := context.WithTimeout(ctx, doctorTime)
		res, err := m.Cluster.Diagnose(soon, &overlaydv1.DiagnoseRequest{Cluster: true, Test: true, Mesh: true})
		cancel()
		if err != nil {
			return Examination{Err: err}
		}
		e.Filters = slices.DeleteFunc(res.Findings, func(f *overlaydv1.Finding) bool { return !cause.HasCheck(f, cause.MeshFilter) })
		e.Checked, e.Paths = res.Mesh.GetNodes(), res.Mesh.GetPaths()
		lost, unknown := judgePaths(s.workingMembers(), e.Paths)
		if m.Rollback || len(lost)+len(unknown) == 0 {
			break
		}
	}
	return e
}

// workingMembers returns overlayd's names of the nodes that run tasks.
func (s *Snapshot) workingMembers() (names []string) {
	for _, n := range s.Nodes {
		if member := s.Overlayd.memberOf(&n); n.runsTasks() && member != nil {
			names = append(names, member.Name)
		}
	}
	slices.Sort(names)
	return names
}

// judgePaths returns the pairs of nodes between which the test packets were lost, and those that nobody has tested.
func judgePaths(nodes []string, tests []*overlaydv1.PathTest) (lost, unknown []string) {
	pair := func(a, b string) string { return min(a, b) + " and " + max(a, b) }
	reached, failed := map[string]bool{}, map[string]bool{}
	for _, t := range tests {
		for _, peer := range t.Reached {
			reached[pair(t.Node, peer)] = true
		}
		for _, peer := range t.Lost {
			failed[pair(t.Node, peer)] = true
		}
	}
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			if name := pair(a, b); failed[name] {
				lost = append(lost, name)
			} else if !reached[name] {
				unknown = append(unknown, name)
			}
		}
	}
	return lost, unknown
}

// compareReach checks that overlayd carries full-size packets between all nodes, before any task depends on it.
func (p *Planner) compareReach() {
	nodes := p.workingMembers()
	if p.Rollback || p.Underlay == nil || len(nodes) < 2 {
		return
	}
	const holds, fix = "the tasks of all nodes reach each other", "see `overlayctl doctor --cluster`"
	lost, unknown := judgePaths(nodes, p.Underlay.Paths)
	untested := "overlayd has not tested the path between " + someOf(unknown)
	if p.Underlay.Err != nil {
		untested += " (" + api.Message(p.Underlay.Err) + ")"
	}
	switch {
	case len(lost) > 0:
		p.Changes(PathKind, "lost", holds, "overlayd's full-size packets are lost between "+someOf(lost), fix)
	case len(unknown) > 0 && p.InPlace:
		p.Changes(PathKind, "untested", holds, untested, fix+", upgrade nodes older than 0.6.0")
	case len(unknown) > 0: // twins have a check of their own, and work with older nodes
		p.Warn("%s: %s.", untested, fix)
	default:
		p.Keeps(PathKind, "tested", fmt.Sprintf("full-size packets pass between the %d nodes, also over overlayd", len(nodes)))
	}
}

// someOf names the first few pairs.
func someOf(pairs []string) string {
	const most = 3
	if len(pairs) <= most {
		return strings.Join(pairs, "; ")
	}
	return fmt.Sprintf("%s; and %d more pairs", strings.Join(pairs[:most], "; "), len(pairs)-most)
}
