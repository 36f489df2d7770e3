package merge

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
)

type merger struct {
	answered map[string]bool // the nodes that have sent a report
	pairs    map[string]int  // for each node, the number of other nodes with which it has a symptom
	causes   []*fault
}

// Reports returns one finding per cause, most severe first. It does not modify the reports.
func Reports(reports ...*peerv1.Report) []*overlaydv1.Finding {
	m := &merger{answered: map[string]bool{}}
	var early, late []*overlaydv1.Finding
	for _, r := range reports {
		m.answered[r.Node] = !slices.ContainsFunc(r.Findings, isSilence)
		for _, f := range r.Findings {
			f = proto.CloneOf(f)
			f.Node = r.Node
			moveToPlace(f)
			switch {
			case cause.HasCheck(f, roots...):
				f.CutOff = cause.HasCheck(f, cause.CheckNotForwarding)
				m.causes = append(m.causes, &fault{Finding: f, kind: kind{name: Local, cutsOff: true, control: !f.CutOff}})
			case cause.HasCheck(f, likely...):
				early = append(early, f)
			default:
				late = append(late, f)
			}
		}
	}
	m.symptoms(reports)
	late = slices.DeleteFunc(late, m.absorb)
	var out []*overlaydv1.Finding
	for _, c := range m.causes {
		if rank(c.kind.name) >= rank(Closed) {
			out, early = append(out, early...), nil
		}
		out = append(out, c.Finding)
	}
	out = unite(oncePerName(withoutAnswered(slices.Concat(out, early, late))))
	slices.SortStableFunc(out, func(a, b *overlaydv1.Finding) int { return cmp.Compare(scopeOf(a), scopeOf(b)) })
	api.SortFindings(out)
	return out
}

func isSilence(f *overlaydv1.Finding) bool { return cause.HasCheck(f, cause.CheckNodeSilent) }

// scope orders the findings of one severity by how much they hurt.
type scope int

const (
	deadDaemon scope = iota
	wholeHost
	someContainers
	unknownPlace
)

func scopeOf(f *overlaydv1.Finding) scope {
	switch id := cause.Of(f).ID; {
	case id == cause.DaemonDown, id == cause.NodeDownStopped, id == cause.NodeDownHung:
		return deadDaemon
	case IsAboutAttempts(f):
		return unknownPlace
	case !cause.Of(f).Where().IsZero(), OfContainer(f):
		return someContainers
	}
	return wholeHost
}

// symptoms adds the causes of all symptoms that no known cause explains. It goes through the kinds in order. The first kind that a
// pair of nodes has explains the later symptoms of that pair.
func (m *merger) symptoms(reports []*peerv1.Report) {
	byKind := m.sortSymptoms(reports)
	m.pairs = countPairs(slices.Concat(byKind[:rank(Other)]...))
	explained := map[pair]bool{}
	for i, k := range kinds {
		groups := groupByProblem(k, byKind[i])
		for _, key := range slices.Sorted(maps.Keys(groups)) {
			unexplained := slices.DeleteFunc(groups[key], func(o observation) bool { return explained[o.pair()] })
			for _, o := range unexplained {
				explained[o.pair()] = k.blame >= ratherObserver // both ends may describe one fault differently
			}
			m.causes = append(m.causes, m.blame(k, unexplained)...)
		}
		for _, o := range byKind[i] {
			explained[o.pair()] = true
		}
	}
}

// sortSymptoms attributes a symptom to a known cause if it involves the node of that cause. It returns the other valid symptoms,
// indexed like kinds.
func (m *merger) sortSymptoms(reports []*peerv1.Report) [][]observation {
	byKind := make([][]observation, len(kinds))
	for _, r := range reports {
		for _, s := range r.Symptoms {
			o := observation{s, r}
			if i := slices.IndexFunc(m.causes, func(c *fault) bool { return o.involves(c.Node) }); i >= 0 {
				m.causes[i].peers = append(m.causes[i].peers, r.Node)
				continue
			}
			disproved := s.Kind == Hung && m.answered[s.Peer] // a node that sends a report does not hang
			if s.Finding != nil && s.Peer != r.Node && !disproved {
				byKind[rank(s.Kind)] = append(byKind[rank(s.Kind)], o)
			}
		}
	}
	return byKind
}

// countPairs returns for each node the number of other nodes with which it has an observation.
func countPairs(all []observation) map[string]int {
	pairs, counted := map[string]int{}, map[pair]bool{}
	for _, o := range all {
		if counted[o.pair()] {
			continue
		}
		counted[o.pair()] = true
		pairs[o.by.Node]++
		pairs[o.Peer]++
	}
	return pairs
}

// groupByProblem groups the observations of one kind that report the same problem. A kind whose text varies forms a single group.
func groupByProblem(k kind, all []observation) map[string][]observation {
	groups := map[string][]observation{}
	typed := !slices.ContainsFunc(all, func(o observation) bool { return !isTyped(o.Finding) })
	for _, o := range all {
		key, _ := identity(o.Finding, typed)
		if k.varies {
			key = ""
		}
		groups[key] = append(groups[key], o)
	}
	return groups
}

// absorb merges a finding into its cause, and reports whether it has one.
func (m *merger) absorb(f *overlaydv1.Finding) bool {
	i := slices.IndexFunc(m.causes, func(c *fault) bool { return c.explains(f) })
	if i < 0 {
		return false
	}
	c := m.causes[i]
	if f.Weight == api.WeightLoss {
		c.Weight = f.Weight
	}
	if cause.HasCheck(f, cause.CheckManagers) && !slices.Contains(c.Explains, f.Check) {
		c.Effect = strings.TrimPrefix(c.Effect+"; changes to the cluster fail on "+f.Node+" (see `overlayctl cluster status`)", "; ")
		if cause.HasCheck(c, cause.ControlPort) {
			c.Check = f.Check // its released name
		}
	}
	if cause.HasCheck(f, cause.MTUSmall) && !slices.Contains(c.Explains, f.Check) {
		c.Effect += "; " + f.Problem
	}
	c.Explains = sorted(append(c.Explains, f.Check))
	takeAttempts(c.Finding, f)
	return true
}

func (c *fault) explains(f *overlaydv1.Finding) bool {
	involved := append([]string{c.Node}, c.peers...)
	switch {
	case cause.HasCheck(f, cause.CheckManager): // every node reports a manager that does not work
		return c.kind.control && slices.ContainsFunc(involved, func(n string) bool {
			return (n == c.Node || f.Node == c.Node) && isAboutManager(f, n)
		})
	case !slices.Contains(involved, f.Node):
		return false
	case cause.HasCheck(f, cause.MTUSmall):
		return c.kind.narrows
	case cause.HasCheck(f, cause.CheckManagers):
		return c.kind.control && f.Weight == api.WeightLoss
	}
	return c.kind.control && cause.HasCheck(f, ofControl...) || c.kind.cutsOff && cause.HasCheck(f, ofData...)
}

// unite merges the findings of several nodes that have the same problem and the same fix.
func unite(all []*overlaydv1.Finding) []*overlaydv1.Finding {
	untyped := map[string]bool{} // by check
	for _, f := range all {
		untyped[f.Check] = untyped[f.Check] || !isTyped(f)
	}
	first := map[[4]string]*overlaydv1.Finding{}
	return slices.DeleteFunc(all, func(f *overlaydv1.Finding) bool {
		problem, fix := identity(f, !untyped[f.Check])
		key := [...]string{f.Weight, f.Check, problem, fix}
		same := first[key]
		if same == nil {
			first[key] = f
		} else if f.Node != same.Node {
			takeAttempts(same, f)
			same.OtherNodes, same.SeenBy = sorted(append(same.OtherNodes, f.Node)), sorted(append(same.SeenBy, f.SeenBy...))
		}
		return same != nil
	})
}

// Unheard reports whether a finding says that a node has not answered, so that nothing is known of it.
func Unheard(f *overlaydv1.Finding) bool {
	return isSilence(f) || slices.Contains(f.Explains, string(cause.CheckNodeSilent))
}

// commonNotes lists each note once, with the nodes that have it. It keeps the most common ones.
func commonNotes(reports []*peerv1.Report) (out []string) {
	const most = 10
	nodes := map[string][]string{}
	for _, r := range reports {
		for _, note := range r.Notes {
			nodes[note] = append(nodes[note], r.Node)
		}
	}
	notes := slices.SortedFunc(maps.Keys(nodes), func(a, b string) int { return cmp.Or(len(nodes[b])-len(nodes[a]), cmp.Compare(a, b)) })
	for _, note := range notes[:min(len(notes), most)] {
		out = append(out, printable.List(nodes[note])+": "+note)
	}
	if len(notes) > most {
		out = append(out, fmt.Sprintf("Left out: %d more notes. `overlayctl doctor` on a node prints its own.", len(notes)-most))
	}
	return out
}

// Notes returns the notes of all reports. Those of several nodes begin with the node's name.
func Notes(reports ...*peerv1.Report) (out []string) {
	if len(reports) > api.FewNodes {
		return commonNotes(reports)
	}
	for _, r := range reports {
		for _, note := range r.Notes {
			if len(reports) > 1 {
				note = r.Node + ": " + note
			}
			out = append(out, note)
		}
	}
	return out
}
