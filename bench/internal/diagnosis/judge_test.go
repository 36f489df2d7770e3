//go:build e2e

package diagnosis

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
)

// verdict says how an answer compares with the client.
type verdict int

const (
	right     verdict = iota
	undecided         // explain says that it does not know, or refuses the question
	missed            // the tool does not agree with the client, but makes no certain claim either
	wrong             // a certain claim contradicts the client
	verdicts
)

// aim says how close a named place is to the changed one. A greater one is better.
type aim int

const (
	noPlace aim = iota
	wrongPlace
	rightPath    // near: a path that the change is at an end of
	rightMachine // near: the changed container's host, or the changed host's container
	exactPlace
	aims
)

// judgement is the grade of one answer.
type judgement struct {
	verdict verdict
	aim     aim // only for a failing flow
}

func judge(t trial, works bool, a answer) judgement {
	if a.tool == doctorContainer || a.tool == doctorPlain {
		return judgeDoctor(t, works, a)
	}
	return judgeExplain(t, works, a)
}

func judgeDoctor(t trial, works bool, a answer) judgement {
	if !a.decoded {
		return judgement{verdict: wrong} // doctor owes a report, whatever the state of the host
	}
	if works {
		sawFailure := slices.ContainsFunc(a.Attempts, func(attempt struct{ Failed bool }) bool { return attempt.Failed })
		switch {
		case a.code == 0:
			return judgement{verdict: right}
		case t.kind == harmless || sawFailure:
			return judgement{verdict: wrong}
		}
		return judgement{verdict: missed} // the change has missed this flow, but may harm others
	}
	j := judgement{verdict: missed}
	if a.code == 1 {
		j.verdict = right
	}
	for _, finding := range a.Findings {
		// Other risks and notices are there without the change too, and would name its host by chance.
		explainsFailure := finding.Weight == "loss" || finding.Place != ""
		namesNothing := finding.Cause == "attempts.unconfirmed" && finding.Place == "" // its node is only the observer
		if explainsFailure && !namesNothing {
			j.aim = max(j.aim, aimOf(t, a.host, finding))
		}
	}
	return j
}

func judgeExplain(t trial, works bool, a answer) judgement {
	passes, drops := a.Outcome == "passes", a.Outcome == "drops"
	switch {
	case !passes && !drops:
		return judgement{verdict: undecided}
	case works && passes:
		return judgement{verdict: right}
	case works:
		return judgement{verdict: wrong}
	case passes && surelyPasses(t.flow, a):
		return judgement{verdict: wrong}
	case passes:
		return judgement{verdict: missed}
	}
	j := judgement{verdict: right}
	for _, step := range a.Steps {
		if step.Outcome == "drops" {
			j.aim = max(j.aim, aimOf(t, a.host, step))
		}
	}
	return j
}

// surelyPasses reports whether the outcome "passes" covers the whole flow. explain sends no large payload.
func surelyPasses(f flow, a answer) bool {
	relevant := func(part string) bool { return !strings.HasPrefix(part, "full-size") }
	skipsLookup := slices.ContainsFunc(a.Steps, func(s statement) bool { return s.Cause == "name_not_served" }) // it warns of that
	return a.Sent && !f.large && !skipsLookup && !slices.ContainsFunc(a.Unchecked, relevant)
}

// aimOf grades the place of a statement that was made on the host asked.
func aimOf(t trial, asked string, s statement) aim {
	got := aimOfPlace(t, asked, s)
	atEndOfLink := t.at.machine == router || t.at.machine == asked
	if got == wrongPlace && atEndOfLink && isAboutLink(s) {
		return rightPath
	}
	if got == wrongPlace && pointsToOtherEnd(t, s) {
		return rightPath
	}
	if got == wrongPlace && t.at.machine == router && allowsForUpstream(s) {
		return noPlace
	}
	return got
}

// pointsToOtherEnd reports whether a statement sends its reader to the far end of a link, and the change is there.
func pointsToOtherEnd(t trial, s statement) bool {
	lostCarrier := cmp.Or(s.Arguments["step"], s.Cause) == "container_link.carrier"
	onUplink := s.Arguments["device"] == "eth0" || strings.HasPrefix(s.Arguments["reason"], "the device eth0 has")
	if lostCarrier && onUplink && s.Place == "this host" {
		return t.at.machine == router
	}
	// The overlay is one link, also between hosts. The fix for a wrong MAC address is at the sender.
	named := append([]string{s.Arguments["source"]}, s.Subjects...)
	return strings.HasPrefix(s.Cause, "wrong_mac") && t.kind == "neighbour" && t.at.container != "" && namesAny(named, t.at)
}

// allowsForUpstream reports whether a statement says only that a name server fails a query. The cause may be beyond that server.
func allowsForUpstream(s statement) bool {
	return s.Cause == "lookups.server_failure" || s.Cause == "name_unresolved.error"
}

// isAboutLink reports whether a statement says only what one machine gets from another: silence, an ICMP error or a wrong address.
// The cause may be at either.
func isAboutLink(s statement) bool {
	family, _, _ := strings.Cut(cmp.Or(s.Arguments["step"], s.Cause), ".")
	families := []string{"neighbor_failed", "node_down", "icmp_error", "ttl_exceeded", "wrong_mac"}
	return slices.Contains(families, family) || s.KernelReason == "OTHERHOST" || s.Arguments["reason"] == "vtep_unknown"
}

func aimOfPlace(t trial, asked string, s statement) aim {
	place := cmp.Or(s.Place, s.Arguments["where"])
	words := strings.FieldsFunc(place, func(r rune) bool { return strings.ContainsRune(" ,()", r) })
	nodes := append([]string{s.Node}, s.OtherNodes...)
	onChangedMachine := namesAny(nodes, location{machine: t.at.machine})
	isPath := slices.Contains(words, "path") || slices.Contains(words, "underlay")
	blamesNameServer := strings.HasPrefix(place, "name server ") || s.Arguments["lookup"] != ""
	switch {
	case t.kind == resolvConf && blamesNameServer && slices.Contains(s.Subjects, t.at.container):
		return rightPath // nothing tells a wrong server from the right one that is down
	case isAddress(place) && namesAny(words, t.at):
		return exactPlace
	case isPath && t.at == location{machine: asked}:
		return rightPath // a path begins with the host's route and uplink
	case isPath || isStranger(t.flow, s.Node) || isAddress(place):
		return aimAway(t, asked, slices.Concat(words, nodes))
	}
	container := namedContainer(t, s, words)
	switch {
	case container != "" && container == t.at.container:
		return exactPlace
	case onChangedMachine && container == "" && t.at.container == "":
		return exactPlace
	case container != "" && t.at.container != "":
		return wrongPlace // the other end of the flow
	case onChangedMachine:
		return rightMachine
	case s.Node == "":
		return noPlace
	case place == "" && t.at.machine != asked:
		// Findings about the underlay have no place. They are filed under one of the two hosts, or name the other as a subject.
		return aimAway(t, asked, s.Subjects)
	}
	return wrongPlace
}

// isAddress reports whether a place is a bare address, which is how doctor names a machine that it cannot look into.
func isAddress(place string) bool {
	_, err := netip.ParseAddr(place)
	return err == nil
}

// isStranger reports whether a node is a machine that the tool cannot look into.
func isStranger(f flow, node string) bool {
	known := node == firstHost || node == secondHost && f.daemon
	return node != "" && !known
}

// aimAway grades a statement that blames something beyond the host asked.
func aimAway(t trial, asked string, named []string) aim {
	switch {
	case t.at.machine == router:
		return exactPlace // no tool can say more than that it lies on the path
	case t.at.machine == asked:
		return wrongPlace
	case namesAny(named, t.at), namesAny(named, location{machine: t.at.machine}):
		return rightMachine
	}
	return rightPath
}

// namedContainer returns the container that a statement blames, or "".
func namedContainer(t trial, s statement, words []string) string {
	for _, word := range words {
		if word == clientContainer || word == serverContainer {
			return word
		}
	}
	aboutContainer := len(words) == 0 && strings.HasPrefix(s.Check, "container_")
	if aboutContainer && slices.Contains(s.Subjects, t.at.container) {
		return t.at.container
	}
	return ""
}

// namesAny reports whether one of the words is the name or an address of a location.
func namesAny(words []string, l location) bool {
	names := []string{cmp.Or(l.container, l.machine), l.address(ipv4), l.address(ipv6)}
	return slices.ContainsFunc(words, func(word string) bool { return slices.Contains(names, word) })
}
