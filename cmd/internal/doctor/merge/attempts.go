package merge

import (
	"cmp"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// IsAboutAttempts reports whether a finding has only failing attempts and their place, and no cause that a rule knows.
func IsAboutAttempts(f *overlaydv1.Finding) bool {
	id := cause.Of(f).ID
	return cause.HasCheck(f, cause.Unanswered) || id.Is(cause.Attempts) || id.Is(cause.Lookups)
}

// OfContainer reports whether a rule has found a fault in or at single containers.
func OfContainer(f *overlaydv1.Finding) bool {
	found := cause.Of(f)
	return found.Where().IsContainer() || cause.CheckOf(f).OfContainer() || found.ID.Is(cause.SplitData)
}

// OutcomeText words a key of Attempts.outcomes, so that it can follow a number.
func OutcomeText(outcome string) string {
	texts := map[string]string{
		"no_answer":      "got no answer",
		"no_route":       "had no route",
		"no_such_name":   "found no such name",
		"server_failure": "got a server failure",
	}
	return cmp.Or(texts[outcome], outcome)
}

// moveToPlace gives a finding about attempts to the node on which they end.
func moveToPlace(f *overlaydv1.Finding) {
	if node := cause.Of(f).Node(); node != "" && IsAboutAttempts(f) {
		f.SeenBy, f.Node = []string{f.Node}, node
	}
}

// withoutAnswered merges the findings about attempts into those that account for them. The client's node and the server's see the same
// failure, and a third may know its cause.
func withoutAnswered(all []*overlaydv1.Finding) []*overlaydv1.Finding {
	var attempts, candidates []*overlaydv1.Finding
	for _, f := range all {
		if IsAboutAttempts(f) {
			attempts = append(attempts, f)
		} else if !harmless(f) {
			candidates = append(candidates, f)
		}
	}
	// One that has a place may account for one that has none.
	slices.SortStableFunc(attempts, func(a, b *overlaydv1.Finding) int {
		return cmp.Or(cmp.Compare(precisionOf(b), precisionOf(a)), cmp.Compare(cause.Of(b).LastStep(), cause.Of(a).LastStep()))
	})
	merged := map[*overlaydv1.Finding]bool{}
	for _, f := range attempts {
		i := slices.IndexFunc(candidates, func(c *overlaydv1.Finding) bool { return accountsFor(c, f) })
		if i < 0 {
			candidates = append(candidates, f)
			continue
		}
		c := candidates[i]
		merged[f] = true
		if c.Check != f.Check {
			c.Explains = sorted(append(c.Explains, f.Check))
		}
		takeAttempts(c, f)
	}
	return slices.DeleteFunc(all, func(f *overlaydv1.Finding) bool { return merged[f] })
}

// precision says how well a trace knows the place where attempts end.
type precision int

const (
	noPlace   precision = iota
	otherHost           // the client's node has only seen that another host refuses them
	exactPlace
)

func precisionOf(f *overlaydv1.Finding) precision {
	step := cause.Of(f).LastStep()
	switch {
	case step == "", step.Is(cause.StepNoReply), step.Is(cause.StepNotFollowed), step.Is(cause.StepCheckFails):
		return noPlace
	case step == cause.StepRemoteReset:
		return otherHost
	}
	return exactPlace
}

// takeAttempts keeps the attempts of a finding that is merged into c.
func takeAttempts(c, f *overlaydv1.Finding) {
	if len(f.Attempts) > 0 {
		c.Attempts, c.Subjects = append(c.Attempts, f.Attempts...), sorted(slices.Concat(c.Subjects, f.Subjects))
	}
}

// accountsFor reports whether the attempts of f probably fail because of c.
func accountsFor(c, f *overlaydv1.Finding) bool {
	own, step := addresses(f), cause.Of(f).LastStep()
	sameEnds := slices.ContainsFunc(addresses(c), func(a netip.Addr) bool { return slices.Contains(own, a) })
	located := precisionOf(f) != noPlace
	switch {
	case cause.Of(f).ID.Is(cause.Lookups), cause.Of(c).ID.Harm() == cause.HarmsPings:
		return false
	case IsAboutAttempts(c) && precisionOf(f) == otherHost && precisionOf(c) == exactPlace: // c may have seen who refuses them
		return sameEnds && observerOf(c) != observerOf(f) && cause.Of(c).LastStep().Is(cause.StepPortClosed)
	case IsAboutAttempts(c) && located:
		return c.Node == f.Node && c.Place == f.Place && cause.Of(c).LastStep() == step
	case IsAboutAttempts(c): // each node has made one finding for each place already
		return sameEnds && cause.Of(c).LastStep() != "" && observerOf(c) != observerOf(f)
	case located && (cause.ParsePlace(f.Place).IsContainer() || step.Is(cause.StepPortClosed) || f.Weight == api.WeightNotice):
		return sameEnds && c.Node == f.Node && observerOf(f) != f.Node && !step.Is(cause.StepPortClosed)
	}
	affectsAllFlows := c.CutOff || cause.HasCheck(c, cause.PathLoss)
	locatedByThatNode := located && observerOf(f) == c.Node
	return affectsAllFlows || sameEnds && !locatedByThatNode
}

func observerOf(f *overlaydv1.Finding) string { return cmp.Or(cmp.Or(f.SeenBy...), f.Node) }

// Attempts returns the sum of what the nodes have watched, and their attempts with the failures first. The sum is nil if none has.
func Attempts(reports ...*peerv1.Report) (sum *overlaydv1.Watch, all []*overlaydv1.Attempts) {
	var others []*overlaydv1.Attempts
	for _, r := range reports {
		w := r.Watch
		if w == nil {
			continue
		}
		if sum == nil {
			own := reports[0].GetWatch() // no other node chooses what the response is about
			sum = &overlaydv1.Watch{WatchMs: w.WatchMs, Container: own.GetContainer(), Addresses: own.GetAddresses()}
		}
		sum.Nodes = append(sum.Nodes, r.Node)
		sum.Containers += w.Containers
		sum.Attempts += w.Attempts
		sum.Failed += w.Failed
		sum.Sampled = sum.Sampled || w.Sampled
		for _, a := range r.Attempts {
			a = proto.CloneOf(a)
			a.Node = r.Node
			if a.Failed {
				all = append(all, a)
			} else {
				others = append(others, a)
			}
		}
	}
	return sum, append(all, others...)
}

// Towards returns the part of another node's report that concerns a container: the failing attempts to one of its addresses, and the
// findings that may have their cause. It does not modify the report.
func Towards(container *overlaydv1.Watch, r *peerv1.Report) *peerv1.Report {
	out := proto.CloneOf(r)
	out.Notes = nil
	for _, f := range out.Findings { // that node may have a container of the same name
		f.Subjects = slices.DeleteFunc(f.Subjects, func(s string) bool { return s == container.Container })
	}
	if r.Watch == nil {
		out.Notes = []string{"Left out: its attempts to " + container.Container + ", because it has not watched its containers."}
		return out
	}
	out.Attempts = slices.DeleteFunc(out.Attempts, func(a *overlaydv1.Attempts) bool {
		server, err := netip.ParseAddrPort(a.Server)
		// The subnets of Docker's bridges repeat on each host, so there the address may be a local container's.
		foreign := a.Inbound || a.Local || err != nil
		return !a.Failed || foreign || !slices.Contains(container.Addresses, server.Addr().String())
	})
	out.Watch = new(overlaydv1.Watch)
	var servers []string
	for _, a := range out.Attempts {
		servers = append(servers, netip.MustParseAddrPort(a.Server).Addr().String())
		for outcome, n := range a.Outcomes {
			out.Watch.Attempts += n
			if outcome != string(facts.Answered) {
				out.Watch.Failed += n
			}
		}
	}
	out.Findings = slices.DeleteFunc(out.Findings, func(f *overlaydv1.Finding) bool {
		toContainer := len(f.Attempts) > 0 && slices.ContainsFunc(servers, func(a string) bool { return slices.Contains(f.Subjects, a) })
		if toContainer {
			f.Subjects = append(f.Subjects, container.Container)
		}
		return IsAboutAttempts(f) && !toContainer
	})
	return out
}

// Focus reduces a response to the container that its Watch names. The findings with its failing attempts become losses, and come
// first. Of the others, those stay that are about it, or about its whole host.
func Focus(res *overlaydv1.DiagnoseResponse) {
	w := res.GetWatch()
	if w.GetContainer() == "" {
		return
	}
	var failing, others []*overlaydv1.Finding
	for _, f := range res.Findings {
		ofOwnHost := slices.Contains(Nodes(f), w.Nodes[0]) || slices.Contains(f.SeenBy, w.Nodes[0])
		switch isSubject := slices.Contains(f.Subjects, w.Container); {
		case isSubject && len(f.Attempts) > 0 && cause.Of(f).ID != cause.LookupsSlow:
			f.Weight = api.WeightLoss
			failing = append(failing, f)
		case ofOwnHost && (isSubject || !OfContainer(f) && !IsAboutAttempts(f)):
			others = append(others, f)
		}
	}
	res.Findings = append(failing, others...)
}

// FocusFails reports whether an attempt of or to the container that a response is about has failed, or its packets are lost.
func FocusFails(res *overlaydv1.DiagnoseResponse) bool {
	losesPackets := func(f *overlaydv1.Finding) bool {
		return f.Weight == api.WeightLoss && slices.Contains(f.Subjects, res.GetWatch().GetContainer())
	}
	return res.GetWatch().GetFailed() > 0 || slices.ContainsFunc(res.Findings, losesPackets)
}
