package explain

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// TestConcludeSilent checks that the loss stays on the path to a host that answers nothing, with the advice for that.
func TestConcludeSilent(t *testing.T) {
	s := verdict.Unknown(cause.StepPeerSilent, cause.Args{"peer": "h2", "local": "h1"})
	out := &overlaydv1.ExplainResponse{Outcome: s.Outcome, Steps: verdict.At("h1", "path to h2", s)}
	(&evidence{near: trace.Fate{End: verdict.Unknown(cause.StepLeftSight, nil)}}).conclude(out)
	if end := out.Steps[0]; len(out.Steps) != 1 || out.Outcome != "drops" || end.Place != "path to h2" || end.Remedy != s.Remedy {
		t.Error(out)
	}
}

// TestConcludeStale checks that a drop behind a stale neighbour entry confirms that entry, and overrules other predictions.
func TestConcludeStale(t *testing.T) {
	for predicted, place := range map[*overlaydv1.Step]string{
		verdict.Drops(cause.StepStaleNeighbor, nil):                                                     "container web",
		verdict.Drops(cause.StepHidden, nil):                                                            "network blue",
		{Check: "neighbor", Outcome: "drops", Decision: "sends it to the MAC address of an older node"}: "container web",
	} {
		out := &overlaydv1.ExplainResponse{
			Outcome: "drops", Steps: verdict.At("h1", "container web", predicted),
			Sightings: []*overlaydv1.Sighting{{Node: "h1", Place: "network blue", Seen: true, Drop: "destination_unknown"}},
		}
		new(evidence).conclude(out)
		if end := verdict.Last(out.Steps); end.Place != place || !end.Observed || end.Outcome != "drops" {
			t.Errorf("%s: %v", predicted.Cause, out)
		}
	}
}

// TestConcludePolicy checks that the drop by a policy's rule keeps the step that names the policy.
func TestConcludePolicy(t *testing.T) {
	loss := verdict.At("n1", trace.HostName, verdict.Drops(cause.StepRule, nil))[0]
	loss.KernelReason = "NETFILTER_DROP"
	out := &overlaydv1.ExplainResponse{Outcome: "drops", Steps: verdict.At("n1", trace.HostName, verdict.Drops(cause.StepPolicy, nil))}
	(&evidence{near: trace.Fate{Located: true, End: loss}}).conclude(out)
	if end := verdict.Last(out.Steps); end.Check != "policy" || !end.Observed {
		t.Error(out)
	}
}

// TestConclude checks that a real packet overrules the prediction, and that only its destination can tell that it arrives.
func TestConclude(t *testing.T) {
	at := func(node, place string, s *overlaydv1.Step) *overlaydv1.Step { return verdict.At(node, place, s)[0] }
	drop := func(node, place string, check cause.Check) *overlaydv1.Step {
		s := at(node, place, verdict.As(check, verdict.Drops(cause.StepKernel, nil)))
		s.KernelReason = "SOME_REASON"
		return s
	}
	far := func(seen, arrived bool, fate *overlaydv1.Step) *peerv1.WatchResponse {
		return &peerv1.WatchResponse{Arrived: arrived, Fate: fate, Sightings: []*overlaydv1.Sighting{{Node: "h2", Place: "container db", Seen: seen}}}
	}
	taken := at("h2", "container db", verdict.Passes("deliver", "takes a real one", ""))
	left := trace.Fate{End: verdict.Unknown(cause.StepLeftSight, nil)}
	answered := trace.Fate{Answered: true, End: verdict.Passes("send", "", "")}
	failed, silent := trace.Fate{Failed: true, End: left.End}, at("h2", "container db", verdict.Unknown(cause.StepServerSilent, nil))
	forwards := func(fate *overlaydv1.Step) *peerv1.WatchResponse {
		return &peerv1.WatchResponse{Fate: fate, Path: verdict.At("h2", "container db", verdict.Passes("forward", "", ""))}
	}
	for name, c := range map[string]struct {
		e      evidence
		doomed bool
		want   string // the outcome, the place of the last step, the number of steps, and the verdict
	}{
		"a reply":                   {evidence{near: answered, far: far(true, true, taken)}, false, "passes container web 4 It arrives."},
		"a reply, against the odds": {evidence{near: answered, far: far(true, true, taken)}, true, "passes container web 4 It arrives."},
		"the same, an older node":   {evidence{near: answered, far: far(true, false, nil)}, true, "unknown container web 4 It is unknown"},
		"the ACK is lost":           {evidence{near: answered, far: far(true, true, drop("h2", "container db", cause.CheckHandshake))}, false, "drops container db 4 It arrives, but"},
		"no reply": {
			evidence{near: left, far: far(false, false, nil)}, false, "drops container web 4 It fails: no reply comes back. The cause is unknown.",
		},
		"as predicted": {evidence{near: left, far: far(true, false, drop("h2", "container db", "listen"))}, true, "drops container db 3 It does not"},
		"not sent":     {evidence{udp: true, near: trace.Fate{Located: true, End: drop("h1", "container web", "route")}}, true, "drops container web 1 It does not"},
		"a socket error": {
			evidence{udp: true, near: left, failed: unix.EPERM}, false, "drops container web 4 It fails. The cause is unknown.",
		},
		"a silent server": {
			evidence{near: failed, far: far(true, false, silent)}, false, "drops container db 3 It fails. The cause is",
		},
		"a balancer works":      {evidence{near: answered, far: forwards(nil)}, true, "passes container web 4 It arrives."},
		"its backend is silent": {evidence{near: failed, far: forwards(nil)}, true, "drops container db 4 It fails: no reply"},
		"its backend drops": {
			evidence{near: failed, far: forwards(drop("h2", "container b", "tc"))}, true, "drops container b 4 It does not",
		},
		"UDP is taken":             {evidence{udp: true, near: left, far: far(true, true, taken)}, false, "passes container db 4 It arrives."},
		"UDP dies in the stack":    {evidence{udp: true, near: left, far: far(true, false, drop("h2", "container db", "socket"))}, false, "drops container db 3 It does not"},
		"UDP dies on the far host": {evidence{udp: true, near: left, far: far(false, false, drop("h2", trace.HostName, "firewall"))}, false, "drops this host 3 It does not"},
		"UDP vanishes": {
			evidence{udp: true, near: left, far: far(false, false, nil)}, false, "drops container web 4 It fails. The cause is unknown.",
		},
		"UDP's reply vanishes": {
			evidence{udp: true, near: left, far: &peerv1.WatchResponse{Arrived: true, Replied: true, Fate: taken}}, false, "drops container web 4 It fails: no reply",
		},
		"UDP to an older node": {evidence{udp: true, near: left, far: far(true, false, nil)}, false, "passes container db 3 Nothing that was checked"},
		"UDP is not watched":   {evidence{udp: true, near: left}, false, "unknown container web 4 It is unknown"},
	} {
		end := verdict.Passes("deliver", "gets it", "")
		if c.doomed {
			end = verdict.Drops(cause.StepPortClosed, nil)
		}
		out := &overlaydv1.ExplainResponse{Outcome: end.Outcome, Sightings: c.e.far.GetSightings(), Steps: []*overlaydv1.Step{
			at("h1", "container web", verdict.Passes("route", "", "")), at("h1", "path to h2", verdict.Passes("path", "", "")), at("h2", "container db", end),
		}}
		c.e.node, c.e.client = "h1", "container web"
		c.e.conclude(out)
		if got := fmt.Sprintln(out.Outcome, verdict.Last(out.Steps).Place, len(out.Steps), verdict.Of(out, "")); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %s", name, got)
		}
	}
}

// TestConcludeDoomedReply checks that only a real reply overrules the prediction that the reply to a datagram is lost.
func TestConcludeDoomedReply(t *testing.T) {
	far := &peerv1.WatchResponse{Arrived: true, Fate: verdict.Passes("deliver", "takes a real one", "")}
	for want, near := range map[string]trace.Fate{
		"drops":  {End: verdict.Unknown(cause.StepLeftSight, nil)},
		"passes": {Answered: true, End: verdict.Passes("send", "", "")},
	} {
		out := &overlaydv1.ExplainResponse{Outcome: "drops", Steps: verdict.At("h1", "container web", verdict.OfReply(verdict.Drops(cause.StepRule, nil)))}
		(&evidence{udp: true, near: near, far: far}).conclude(out)
		if out.Outcome != want || verdict.FailLostReply(out.Steps) {
			t.Errorf("want %s: %v", want, out)
		}
	}
}

// A delivered datagram settles no doubt about its reply.
func TestConcludeDoubtedReply(t *testing.T) {
	for _, replied := range []bool{false, true} {
		far := &peerv1.WatchResponse{Arrived: true, Fate: verdict.Passes("deliver", "takes a real one", "")}
		doubt := verdict.Unknown(cause.StepNotFollowed, cause.Args{"what": "a routing rule"})
		out := &overlaydv1.ExplainResponse{Outcome: "unknown", Steps: verdict.At("h2", "container db", doubt)}
		(&evidence{udp: true, near: trace.Fate{Answered: replied, End: verdict.Passes("send", "", "")}, far: far}).conclude(out)
		if said := verdict.Of(out, ""); out.Outcome != "passes" || strings.Contains(said, "Not checked: a reply") == replied {
			t.Errorf("replied is %v: %s: %s", replied, out.Outcome, said)
		}
	}
}

// TestConcludeReworded requires the same conclusions from other sentences.
func TestConcludeReworded(t *testing.T) {
	cause.Reworded(func() {
		TestConclude(t)
		TestConcludeSilent(t)
		TestConcludeStale(t)
		TestConcludePolicy(t)
	})
}

func TestConcludeSize(t *testing.T) {
	lost := func() trace.Size {
		s := verdict.Drops(cause.StepLargeLostOutside, cause.Args{"size": 1450, "largest": 1400})
		s.Observed = true
		return trace.Size{Full: 1450, Largest: 1300, Lost: &trace.Fate{End: s}}
	}
	const hangs = "Small packets arrive, but full-size packets are lost. Large transfers hang."
	const untested = "It arrives. Not checked: full-size packets, because the destination answers no ping."
	for name, c := range map[string]struct {
		size           trace.Size
		outside        bool
		outcome, words string
	}{
		"healthy": {trace.Size{Full: 1450, Largest: 1450}, true, "passes", "It arrives."},
		"no ping": {trace.Size{}, true, "passes", untested},
		"outside": {lost(), true, "drops", hangs},
		"overlay": {lost(), false, "passes", hangs},
	} {
		out := &overlaydv1.ExplainResponse{Sent: true, Arrived: true, Outcome: "passes"}
		(&evidence{outside: c.outside}).concludeSize(out, c.size, "network blue")
		if got := verdict.Of(out, ""); out.Outcome != c.outcome || got != c.words {
			t.Errorf("%s: %s: %s", name, out.Outcome, got)
		}
	}
}
