package rules

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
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
		in := byInode[a.Namespace]
		x := failure{Attempts: a, host: s, containers: containers}
		x.changing = a.Changing || in != nil && in.Changing && in.Role == facts.Container
		if !x.notable() {
			continue
		}
		if f := x.causeAmong(causes); f != nil && x.Meant == nil {
			confirm(f, x.atMost(x.confirms(f)))
			x.addTo(f)
			continue
		}
		found := x.cause()
		key := [...]string{found.Node(), x.place(), string(found.ID + found.LastStep())}
		if byPlace[key] == nil {
			byPlace[key] = r.add(found)
			byPlace[key].Weight = milder(byPlace[key].Weight, x.atMost(x.weight()))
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
	changing   bool // the container in which they were seen has started or stopped meanwhile
}

// notable reports whether the attempts need a finding. A single failure that a test does not repeat is only listed, unless the user
// asks about its container. So is what a container may meet while it starts or stops.
func (x failure) notable() bool {
	if x.changing && x.host.Watch.Focus == nil && !x.outlastsStart() {
		return false
	}
	answered := x.Trace != nil && x.Trace.Answered
	if x.Replaced {
		return x.Protocol == facts.DNS && x.Silent() && x.Trace != nil && !answered
	}
	return x.Failed() && (!answered || x.Unsuccessful() > 1 || x.host.Watch.Focus != nil)
}

// outlastsStart reports whether a failure is more than a side effect of a start or a stop. Those take a container's routes away, and
// leave its server without a socket.
func (x failure) outlastsStart() bool {
	client := x.client()
	if x.Inbound || x.Outcomes[facts.Answered] > 0 {
		return false
	}
	if client.KeepsRestarting(x.host.Time) {
		return true
	}
	return x.Worst() != facts.Unroutable && (x.Unsuccessful() > 1 || client.Crashed())
}

// atMost keeps the failures of a starting container from being a loss. Other hosts may not have learned of it yet.
func (x failure) atMost(weight string) string {
	if x.changing {
		return milder(weight, api.WeightRisk)
	}
	return weight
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
	if x.Meant != nil {
		all = append(all, x.Meant.Container)
	}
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
