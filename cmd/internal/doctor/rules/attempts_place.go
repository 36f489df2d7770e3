package rules

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// The functions in this file say where attempts end, and choose the words for that.

// end returns the step at which a test packet was lost, or nil.
func (x failure) end() *overlaydv1.Step {
	if x.Trace == nil || !x.Trace.Located {
		return nil
	}
	return x.Trace.End
}

// node returns the other node of the cluster on which the attempts end, or "".
func (x failure) node() string {
	if x.Trace == nil || x.Trace.Answered && !x.Trace.Located || x.host.Daemon == nil {
		return ""
	}
	for _, n := range x.host.Daemon.Nodes {
		if n.Name == x.Trace.End.GetNode() {
			return n.Name
		}
	}
	return ""
}

// endsOutside reports whether a machine that is no node has refused the test packet.
func (x failure) endsOutside() bool {
	node := x.end().GetNode()
	return node != "" && node != x.host.Node && x.node() == ""
}

// refusedBeyond reports whether the client is refused, but its test packet got no refusal. ICMP errors are rate-limited.
func (x failure) refusedBeyond() bool {
	t := x.Trace
	clientIsRefused := x.Outcomes[facts.Refused] > 0 && !x.Inbound
	testLeftHost := t != nil && !t.Located && !t.Arrived
	clientIsGone := t == nil && x.changing && !x.Server.Addr().IsLoopback()
	return clientIsRefused && (testLeftHost || clientIsGone)
}

// traceNamesPlace reports whether the last step of the trace says more than that the packet has left the client.
func (x failure) traceNamesPlace() bool {
	t := x.Trace
	if t == nil || t.Located {
		return t != nil
	}
	leftClient := verdict.Is(t.End, cause.StepLeftSight) && cause.ParsePlace(t.End.Place).IsContainer()
	return !t.Answered && t.End.GetOutcome() != api.OutcomePasses && !leftClient
}

// onlyMissesReply reports whether the trace says no more than that no reply came. That step is at the client, wherever the loss is.
func (x failure) onlyMissesReply() bool { return cause.ID(x.Trace.End.GetCause()) == cause.StepNoReply }

// endsAtNameServer reports whether lookups get as far as their server.
func (x failure) endsAtNameServer() bool {
	if x.Protocol != facts.DNS || x.end() != nil {
		return false
	}
	reachable := x.Trace != nil && (x.Trace.Answered || x.Trace.Arrived)
	return reachable || x.Worst() == facts.ServerFailure || vtep.IsResolver(x.Server.Addr())
}

// place returns where the attempts end, or where the evidence does.
func (x failure) place() string {
	switch {
	case x.Meant != nil:
		return cause.PlaceContainer.Named(x.Meant.Container)
	case x.Detached, x.byEngine().ID == cause.AttemptsInternal:
		return cause.PlaceContainer.Named(x.Container)
	case x.endsOutside():
		return x.Trace.End.Node
	case x.refusedBeyond():
		return x.Server.Addr().String()
	case x.endsAtNameServer(), x.Worst() == facts.NoSuchName:
		return "name server " + x.Server.Addr().String()
	case x.traceNamesPlace() && !x.onlyMissesReply():
		return x.Trace.End.GetPlace()
	case x.Trace == nil:
		return ""
	case x.Inbound:
		return cause.PlacePathTo.Named(x.Client)
	}
	return cause.PlacePathTo.Named(x.Server.Addr())
}

// cause returns the finding for attempts whose cause no rule has found.
func (x failure) cause() cause.Cause {
	a := args{
		"attempts": x.sentence(), "client": x.clientArgument(), "server": x.serverArgument(), "place": x.place(), "node": x.node(),
		"lookup": x.Protocol == facts.DNS && x.Server.Addr().IsGlobalUnicast(),
	}
	if configured := x.byEngine(); configured.Found() {
		return configured.With(a)
	}
	t := x.Trace
	vanished := t != nil && !t.Located && !t.Arrived && t.End.GetOutcome() == api.OutcomeUnknown
	switch {
	case x.Detached:
		return cause.AttemptsDetached.With(a)
	case x.Replaced:
		return cause.LookupsSlow.With(a)
	case x.Worst() == facts.NoSuchName:
		return cause.Lookups.With(a).With(x.bearerOfName())
	case x.endsAtNameServer():
		a["upstreams"] = x.failingUpstreams()
		return cause.LookupsFail.With(a)
	case x.end() == nil && x.Protocol == facts.UDP && x.Silent() && !x.Lost && (t == nil || !t.Answered):
		return cause.AttemptsDatagrams.With(a)
	case x.refusedBeyond():
		return cause.AttemptsRefused.With(a)
	case t == nil:
		return cause.AttemptsUntraced.With(a)
	case vanished && x.Silent() && !x.Inbound && x.node() == "":
		a["route"], a["policy"] = x.route(), policyMayDeny(x.host, x.Server.Addr())
		a["cluster"] = t.Tunneled || inCluster(x.host, x.Server.Addr())
		return cause.Unanswered.With(a)
	case !x.traceNamesPlace():
		a["answered"] = t.Answered
		return cause.AttemptsUnconfirmed.With(a)
	}
	return cause.Attempts.With(a).With(x.lastStep())
}

// lastStep returns the words of the step at which the trace has ended.
func (x failure) lastStep() args {
	end := x.Trace.End
	reason, evidence := end.GetReason(), cause.Of(end).Evidence()
	a := args{"step": end.GetCause(), "decision": end.GetDecision(), "reason": reason, "advice": end.GetRemedy()}
	if plain, found := strings.CutSuffix(reason, "; "+evidence); found {
		a["reason"], a["evidence"] = plain, evidence
	}
	if id := cause.Of(end).ID; id == cause.StepPortClosed || id == cause.StepOtherProtocol { // the attempts say that they are refused
		a["decision"], a["logs"] = nil, x.serverLogs()
	}
	return a
}

// bearerOfName says whether a container of this host has the name that was looked up, and whether it is on the client's network.
func (x failure) bearerOfName() args {
	name := x.Name
	if c := x.bearer(); c != nil { // the name may be an alias
		name = c.Name
	}
	hasName := func(n *facts.Namespace) bool { return n.Role == facts.Container && strings.EqualFold(n.Name, name) }
	i, client := slices.IndexFunc(x.host.Inner, hasName), x.host.ByInode()[x.Namespace]
	if client == nil { // it has started during the watch
		client = x.containers[x.Client]
	}
	if i < 0 && strings.Contains(x.Name, ".") {
		return args{"unknown": true}
	}
	if i < 0 || client == nil {
		return args{"unknown": true, "short": true, "neighbors": x.neighbors()}
	}
	bearer := x.host.Inner[i]
	for _, l := range client.Links {
		forEgress := x.host.Host.Named("docker_gwbridge").Covers(l.Address().Addr()) // the containers of all overlay networks are on it
		if !forEgress && slices.ContainsFunc(bearer.Addresses(), l.Address().Contains) {
			return args{"near": bearer.Name}
		}
	}
	return args{"apart": bearer.Name}
}

// route describes the host's route to a server outside the overlay.
func (x failure) route() string {
	if x.Trace.Tunneled || inCluster(x.host, x.Server.Addr()) {
		return ""
	}
	return describeRoute(&x.host.Host, x.host.Matches[x.Server.Addr()])
}

// failingUpstreams lists the name servers that have failed the forwarder of overlayd or of Docker, if the lookups go through one.
func (x failure) failingUpstreams() string {
	if x.host.Daemon == nil || !vtep.IsResolver(x.Server.Addr()) {
		return list(x.Upstreams)
	}
	var failing []netip.Addr
	for _, r := range x.host.Daemon.Resolvers {
		if r.Unanswered+r.Failed > 0 {
			failing = append(failing, r.Address)
		}
	}
	return list(failing)
}
