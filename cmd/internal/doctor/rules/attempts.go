package rules

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = register(tried, failingAttempts)

// failingAttempts makes sure that each failure is in a finding. If another rule has found its cause, that finding gets it. The others
// give one finding for each place.
func failingAttempts(s *facts.Snapshot, r *report) {
	if s.Watch == nil {
		return
	}
	byInode, containers := s.ByInode(), containersByAddress(s)
	causes := slices.Clone(r.Findings)
	byPlace := map[[3]string]*overlaydv1.Finding{}
	for _, a := range s.Watch.Attempts {
		x := failure{Attempts: a, host: s, containers: containers}
		if !x.notable(byInode[a.Namespace]) {
			continue
		}
		if f := x.causeAmong(causes); f != nil {
			confirm(f, x.confirms(f))
			x.addTo(f)
			continue
		}
		found := x.cause()
		key := [...]string{found.Node(), x.place(), string(found.ID + found.LastStep())}
		if byPlace[key] == nil {
			byPlace[key] = r.add(found)
			byPlace[key].Weight = milder(byPlace[key].Weight, x.weight())
		}
		x.addTo(byPlace[key])
		superseded := func(f *overlaydv1.Finding) bool { return x.supersedes(byPlace[key], f) }
		r.Findings, causes = slices.DeleteFunc(r.Findings, superseded), slices.DeleteFunc(causes, superseded)
	}
	r.Watch, r.Attempts = summarize(s)
}

// failure is some attempts that were not all answered.
type failure struct {
	*facts.Attempts
	host       *facts.Snapshot
	containers map[netip.Addr]*facts.Namespace
}

// notable reports whether the attempts need a finding. A single failure that a test does not repeat is only listed, unless the user
// asks about its container. So is that of a container that has just started or stopped. in may be nil.
func (x failure) notable(in *facts.Namespace) bool {
	changing := in != nil && in.Changing && in.Role == facts.Container
	if changing && x.host.Watch.Focus == nil {
		return false
	}
	answered := x.Trace != nil && x.Trace.Answered
	if x.Replaced {
		return x.Protocol == facts.DNS && x.Silent() && x.Trace != nil && !answered
	}
	return x.Failed() && (!answered || x.Unsuccessful() > 1 || x.host.Watch.Focus != nil)
}

// addTo lists the attempts in a finding.
func (x failure) addTo(f *overlaydv1.Finding) {
	const most = 128 // a report has to fit into one message
	if len(f.Attempts) == most {
		return
	}
	f.Attempts = append(f.Attempts, x.sentence())
	// A rule that has seen the drop knows the place better than a trace that has not.
	locatedHere := x.end() != nil && x.node() == ""
	takesPlace := locatedHere || merge.IsAboutAttempts(f) || cause.Of(f).ID == cause.NeighborFailed
	// A test packet that got its reply has passed every place, so it points to none.
	passedAll := cause.Of(f).ID == cause.AttemptsUnconfirmed && x.Trace != nil && x.Trace.Answered
	if takesPlace && !passedAll {
		f.Place = cmp.Or(f.Place, x.place())
	}
	for _, subject := range x.subjects() {
		if !about(f, subject) {
			f.Subjects = append(f.Subjects, subject)
		}
	}
}

// subjects returns the names and addresses of both ends.
func (x failure) subjects() []string {
	all := []string{x.Container}
	if focus := x.host.Watch.Focus; focus != nil {
		all = append(all, focus.Name)
	}
	for _, a := range []netip.Addr{x.Client, x.Server.Addr()} {
		if a.IsValid() && !a.IsLoopback() {
			all = append(all, a.String())
		}
		if n := x.containers[a]; n != nil {
			all = append(all, n.Name)
		}
	}
	return slices.DeleteFunc(all, func(s string) bool { return s == "" })
}
