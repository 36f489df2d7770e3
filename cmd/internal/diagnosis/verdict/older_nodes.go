package verdict

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Releases before 0.5.0 send steps without Cause and Reply. This file is the only place in explain that reads a sentence.

// causeOf returns the cause of a step. For an older node, it knows only the one on which a decision depends.
func causeOf(s *overlaydv1.Step) cause.ID {
	if s.GetCause() == "" && strings.Contains(s.GetDecision(), "sends it to the MAC address") {
		return cause.StepStaleNeighbor
	}
	return cause.ID(s.GetCause())
}

func aboutReply(s *overlaydv1.Step) bool {
	if s.GetCause() == "" {
		return strings.Contains(s.GetDecision(), "reply")
	}
	return s.Reply
}

// FailLostReply corrects the steps of 0.5.0, which only warns if the reply to a datagram is lost. It reports whether there was such a
// step. If a real packet got its reply, the warning is an overruled prediction, and stays.
func FailLostReply(steps []*overlaydv1.Step) (lost bool) {
	if end := Last(steps); cause.HasCheck(end, cause.CheckSend) && end.Outcome == api.OutcomePasses {
		return false
	}
	for _, s := range steps {
		overruled := strings.HasPrefix(s.Decision, Overruled)
		aboutSomePackets := cause.HasCheck(s, cause.CheckSize, cause.CheckLoss)
		if s.Reply && s.Outcome == api.OutcomeWarns && !overruled && !aboutSomePackets {
			s.Outcome, lost = api.OutcomeDrops, true
		}
	}
	return lost
}
