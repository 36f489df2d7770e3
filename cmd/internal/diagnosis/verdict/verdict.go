package verdict

import (
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Overruled begins the decision of a predicted drop that a real packet has passed.
const Overruled = "predicted, but not seen: "

// Sent reports whether a real packet was tried. Older daemons only list sightings.
func Sent(res *overlaydv1.ExplainResponse) bool {
	isSend := func(s *overlaydv1.Step) bool { return cause.HasCheck(s, cause.CheckSend) }
	return res.Sent || len(res.Sightings) > 0 || slices.ContainsFunc(res.Steps, isSend)
}

// Of returns the last sentences of an explanation. where is "", or a phrase such as " at db".
func Of(res *overlaydv1.ExplainResponse, where string) string {
	lost := slices.DeleteFunc(slices.Clone(res.Steps), func(s *overlaydv1.Step) bool { return s.Outcome != api.OutcomeDrops })
	unexplained := res.Outcome == api.OutcomeDrops && len(lost) == 0 && Last(res.Steps).GetOutcome() == api.OutcomeUnknown
	end := Last(res.Steps)
	proxied := slices.ContainsFunc(res.Steps, func(s *overlaydv1.Step) bool { return Is(s, cause.StepProxy) })
	var text string
	switch {
	case Is(end, cause.StepLargePingsLost):
		text = "It arrives" + where + ", but full-size pings are lost."
	case cause.HasCheck(end, cause.CheckSize) && end.Observed && end.Outcome != api.OutcomePasses && res.Arrived:
		text = "Small packets arrive, but full-size packets are lost. Large transfers hang."
	case cause.HasCheck(end, cause.CheckLoss) && end.Observed && res.Arrived:
		text = "It arrives" + where + ", but some packets are lost. Transfers stall or slow down."
	case unexplained && Is(end, cause.StepNotMasqueraded): // not certain, because the network may have a route back
		text = "It fails: no reply comes back. The likely cause is that " + end.Node + " does not masquerade it."
	case unexplained && aboutReply(end):
		text = "It fails: no reply comes back. The cause is unknown."
	case unexplained:
		text = "It fails. The cause is unknown."
	case res.Outcome == api.OutcomeUnknown && proxied:
		text = "It arrives" + where + ", but the server's own connection fails. If the server is a proxy, its clients fail too."
	case res.Outcome == api.OutcomeDrops && slices.ContainsFunc(lost, aboutReply):
		text = "It fails: no reply comes back."
	case res.Outcome == api.OutcomeDrops && res.Arrived:
		text = "It arrives" + where + ", but the connection fails."
	case res.Outcome == api.OutcomeDrops:
		text = "It does not arrive" + where + "."
	case res.Outcome != api.OutcomePasses && !res.Arrived:
		text = "It is unknown whether it arrives" + where + "."
	case res.Outcome != api.OutcomePasses:
		text = "It arrives" + where + ", but it is unknown whether the connection works."
	case res.Arrived, cause.HasCheck(end, cause.CheckSend) && end.Outcome == api.OutcomePasses && !res.Sent: // an older daemon got a reply
		text = "It arrives" + where + "."
	case len(res.Unchecked) > 0:
		text = "Nothing that was checked stops it."
	default:
		text = "It should arrive" + where + "."
	}
	isEarlierLoss := func(s *overlaydv1.Step) bool { return cause.HasCheck(s, cause.CheckLoss) && s.Observed && s != end }
	if res.Outcome == api.OutcomePasses && slices.ContainsFunc(res.Steps, isEarlierLoss) {
		text += " But the first attempt was lost."
	}
	if !Sent(res) && res.Outcome != api.OutcomeUnknown {
		text += " That is a prediction: no packet was sent."
	}
	if len(res.Unchecked) > 0 && res.Outcome == api.OutcomePasses {
		text += " Not checked: " + strings.Join(res.Unchecked, "; ") + "."
	}
	return text
}
