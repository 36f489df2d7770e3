package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// stage orders the rules, and so the findings of one severity: causes come before their consequences.
type stage int

const (
	tables     stage = iota // what all traffic of the host shares
	host                    // its devices, routes and firewall
	tunnels                 // other programs' VXLAN devices
	containers              // their interfaces
	daemon                  // what overlayd reports
	peers                   // symptoms between overlayd and its peers
	observed                // losses that the kernel has counted
	remaining               // losses that no rule has claimed
	last                    // what any other finding may explain
	tried                   // failing attempts, of which the other findings may be the causes
	stored                  // where containers keep their data; it follows the attempts, so that none is blamed on it
	past                    // what is over
)

type rule struct {
	stage stage
	apply func(*facts.Snapshot, *report)
}

// registry has the rules by stage, and then in the order of their files. It is constant once the package is initialised.
var registry []rule

// register adds a rule. Call it as `var _ = register(...)`.
func register(at stage, apply func(*facts.Snapshot, *report)) struct{} {
	registry = append(registry, rule{at, apply})
	slices.SortStableFunc(registry, func(a, b rule) int { return cmp.Compare(a.stage, b.stage) })
	return struct{}{}
}

// Observe returns the findings about a host, and the symptoms between it and its peers. Package merge turns reports into one
// finding for each cause. Observe does not modify the snapshot.
func Observe(s *facts.Snapshot) *peerv1.Report {
	r := newReport(s)
	for _, x := range registry {
		x.apply(s, r)
	}
	return r.Report
}

// Diagnose returns the merged findings of some hosts, most severe first.
func Diagnose(snapshots ...*facts.Snapshot) *overlaydv1.DiagnoseResponse {
	var reports []*peerv1.Report
	for _, s := range snapshots {
		r := &report{Observe(s)}
		for _, other := range snapshots {
			compareClaims(s, other, r)
		}
		reports = append(reports, r.Report)
	}
	silentTunnelsExplained(snapshots, reports)
	reports = withFocusFirst(reports)
	res := &overlaydv1.DiagnoseResponse{Findings: merge.Reports(reports...), Notes: merge.Notes(reports...)}
	for _, s := range snapshots {
		res.Findings = withNamedHosts(res.Findings, s)
	}
	for _, r := range reports {
		res.Nodes = append(res.Nodes, r.Node)
	}
	res.Watch, res.Attempts = merge.Attempts(reports...)
	merge.Focus(res)
	return res
}

// withFocusFirst reduces the reports of other hosts to the container that one of them is about.
func withFocusFirst(reports []*peerv1.Report) []*peerv1.Report {
	at := slices.IndexFunc(reports, func(r *peerv1.Report) bool { return r.Watch.GetContainer() != "" })
	if at < 0 {
		return reports
	}
	out := []*peerv1.Report{reports[at]}
	for i, r := range reports {
		if i != at {
			out = append(out, merge.Towards(reports[at].Watch, r))
		}
	}
	return out
}

// report collects what the rules find.
type report struct{ *peerv1.Report }

func newReport(s *facts.Snapshot) *report {
	return &report{&peerv1.Report{Node: s.Node, Tested: !s.Tested.IsZero(), Notes: slices.Clone(s.Skipped)}}
}

type args = cause.Args

// add reports a cause with the severity of the table. Later rules find it by its subjects.
func (r *report) add(c cause.Cause, subjects ...string) *overlaydv1.Finding {
	f := c.Finding()
	f.Subjects = subjects
	r.Findings = append(r.Findings, f)
	return f
}

// about reports whether one of the names or addresses is a subject of a finding.
func about(f *overlaydv1.Finding, subjects ...string) bool {
	return slices.ContainsFunc(subjects, func(s string) bool { return s != "" && slices.Contains(f.Subjects, s) })
}

// has reports whether a finding has a cause, or a variant of it.
func (r *report) has(id cause.ID) bool {
	return slices.ContainsFunc(r.Findings, func(f *overlaydv1.Finding) bool { return cause.Of(f).ID.Is(id) })
}

// ordered collects values by a key, in the order in which the keys first appear.
type ordered[K comparable, T any] struct {
	keys   []K
	values map[K][]T
}

func (o *ordered[K, T]) add(key K, value T) {
	if o.values == nil {
		o.values = map[K][]T{}
	}
	if o.values[key] == nil {
		o.keys = append(o.keys, key)
	}
	o.values[key] = append(o.values[key], value)
}

func (o *ordered[K, T]) all(yield func(K, []T) bool) {
	for _, key := range o.keys {
		if !yield(key, o.values[key]) {
			return
		}
	}
}

// groups collects what suffers from each cause, in the order of first appearance.
type groups[T any] struct {
	ordered[*cause.Cause, T]
}

// add ignores the zero cause.
func (g *groups[T]) add(c cause.Cause, member T) {
	if !c.Found() {
		return
	}
	same := &c
	if i := slices.IndexFunc(g.keys, func(other *cause.Cause) bool { return other.ID == c.ID && maps.Equal(other.Args, c.Args) }); i >= 0 {
		same = g.keys[i]
	}
	g.ordered.add(same, member)
}

// note adds a sentence that is no finding.
func (r *report) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// explained reports whether an earlier stage has a finding with one of the checks. That finding then lists effect as its consequence.
func (r *report) explained(effect cause.Checker, causes ...cause.Checker) bool {
	all := slices.Clone(r.Findings)
	for _, s := range r.Symptoms {
		all = append(all, s.Finding)
	}
	f := withCheck(all, causes...)
	if f != nil && !cause.HasCheck(f, effect) {
		addEffect(f, effect)
	}
	return f != nil
}

// withCheck returns the first finding that has one of the checks, or nil.
func withCheck(all []*overlaydv1.Finding, checks ...cause.Checker) *overlaydv1.Finding {
	for _, f := range all {
		if cause.HasCheck(f, checks...) {
			return f
		}
	}
	return nil
}

// addEffect lists a check among the consequences of a finding.
func addEffect(f *overlaydv1.Finding, effect cause.Checker) {
	if check := string(effect.Check()); !slices.Contains(f.Explains, check) {
		f.Explains = append(f.Explains, check)
	}
}

// list names the first few of some things.
func list[T any](all []T) string { return printable.List(texts(all)) }

func texts[T any](all []T) []string {
	out := make([]string, len(all))
	for i, x := range all {
		out[i] = fmt.Sprint(x)
	}
	return out
}

// inside returns the prefix that runs a command in a namespace.
func inside(n *facts.Namespace) string {
	if n.Role == facts.Host {
		return ""
	}
	return "nsenter --net=" + printable.Shell(n.Path) + " "
}

// advice returns a fix without commands.
func advice(format string, args ...any) fix.Fix {
	return fix.Fix{Notes: []string{fmt.Sprintf(format, args...)}}
}
