package rules

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The functions in this file decide whose fault a failure is, and which finding of another rule is its cause.

// weight returns the severity of attempts whose cause no rule has found.
func (x failure) weight() string {
	if x.intended() {
		return api.WeightNotice
	}
	return severity(x.hostAtFault())
}

// hostAtFault reports whether the host or the cluster is at fault. A container's own setup, its server and the outside are not theirs.
func (x failure) hostAtFault() bool {
	end, server := x.end(), x.Server.Addr()
	if end == nil {
		vanishesInCluster := x.Trace != nil && !x.Trace.Arrived && (x.Trace.Tunneled || inCluster(x.host, server))
		return vanishesInCluster && x.Silent() && !x.Inbound && !policyMayDeny(x.host, server)
	}
	if x.endsOutside() || cause.ParsePlace(end.Place).IsContainer() {
		return false
	}
	switch x.blame() {
	case cause.BlameVacancy:
		return x.containers[server] != nil
	case cause.BlameUplink: // a host without IPv6 has no route for it, and one on a closed network has none to the outside
		return end.Reply || inCluster(x.host, server)
	case cause.BlameRule: // firewallDrop judges the rules for requests
		return end.Reply
	}
	return x.blame() == cause.BlameHost
}

func (x failure) blame() cause.Blame { return cause.Of(x.end()).ID.Blame() }

// intended reports whether overlayd stops the attempts because it is configured to.
func (x failure) intended() bool { return x.blame() == cause.BlameNobody }

// endsOnOtherMachine reports whether the attempts end on another node, or outside of the cluster.
func (x failure) endsOnOtherMachine() bool { return x.node() != "" || x.endsOutside() }

// policyMayDeny reports whether a network policy on another host may drop connections to an address.
func policyMayDeny(s *facts.Snapshot, to netip.Addr) bool {
	return s.Daemon != nil && slices.ContainsFunc(s.Daemon.PolicySubnets, func(p netip.Prefix) bool { return p.Contains(to) })
}

// inCluster reports whether an address belongs to this host, to another node, or to the containers of either.
func inCluster(s *facts.Snapshot, a netip.Addr) bool {
	if s.Host.Owner(a) != nil || s.Remotes[a] != nil || peerAt(s.Daemon, a).IsValid() {
		return true
	}
	for _, n := range s.Namespaces() {
		for _, r := range n.Routes {
			l := n.Link(r.Link)
			if l == nil || r.Dst.Bits() <= 1 || !r.Dst.Contains(a) {
				continue
			}
			byOverlay := l.Overhead() > 0 || r.Own || r.Protocol == unix.RTPROT_BIRD
			onContainerNetwork := n.Role == facts.Container && l.Kind == "veth"
			routedToContainers := n.Role == facts.Host && (byOverlay || leadsToContainers(n, l))
			if onContainerNetwork || routedToContainers {
				return true
			}
		}
	}
	return false
}

// causeAmong returns the finding that accounts for the attempts, or nil. It tries the strongest connection first.
func (x failure) causeAmong(findings []*overlaydv1.Finding) *overlaydv1.Finding {
	if x.Replaced {
		return nil
	}
	for _, accounts := range []func(*overlaydv1.Finding) bool{x.hasSameCause, x.isSubjectOf, x.followsFromHost} {
		if i := slices.IndexFunc(findings, accounts); i >= 0 {
			return findings[i]
		}
	}
	return nil
}

// hasSameCause reports whether the trace has ended at the fault that a finding names.
func (x failure) hasSameCause(f *overlaydv1.Finding) bool {
	end := x.end()
	if x.Protocol == facts.DNS && end == nil && x.Worst() != facts.NoSuchName {
		return cause.HasCheck(f, cause.CheckNames) && f.Weight != api.WeightNotice
	}
	if end == nil || x.endsOnOtherMachine() {
		return false
	}
	if rule := cause.Of(end).Rule(); rule != "" && cause.Of(f).Rule() != "" {
		return rule == cause.Of(f).Rule() && x.endsAt(f)
	}
	family, _, _ := strings.Cut(end.Cause, ".")
	return cause.Of(f).ID.Is(cause.ID(family)) && (x.endsAt(f) || about(f, x.subjects()...))
}

// endsAt reports whether the trace has ended in the container that a finding is about, or like the finding outside of containers.
func (x failure) endsAt(f *overlaydv1.Finding) bool {
	if x.endsOnOtherMachine() {
		return false
	}
	place := cause.ParsePlace(x.place())
	if !place.IsContainer() {
		return !merge.OfContainer(f)
	}
	return merge.OfContainer(f) && about(f, place.Name)
}

// isSubjectOf reports whether a finding has seen or announced a loss of such traffic as the attempts. A server that refuses them, or a
// name that does not exist, is a fault of its own.
func (x failure) isSubjectOf(f *overlaydv1.Finding) bool {
	found, server := cause.Of(f), x.Server.Addr()
	harmless := f.Weight == api.WeightNotice && !found.ID.Intended()
	if harmless || x.wasRejected() && !cause.HasCheck(f, cause.ConntrackStale) {
		return false
	}
	mayEndThere := x.end() == nil || x.endsAt(f)
	switch found.ID.Harm() {
	case cause.HarmsLargePackets:
		return x.Worst() == facts.Stalled
	case cause.HarmsSubnet, cause.HarmsDevice:
		return cutsOff(x.host, found, server)
	case cause.HarmsSwarm:
		return verdict.Is(x.end(), cause.NeighborFailed) && inCluster(x.host, server)
	case cause.HarmsPings:
		return x.Protocol == facts.ICMP
	case cause.HarmsRouted:
		return mayEndThere
	}
	// A finding about a container's setup causes losses elsewhere too.
	return about(f, x.subjects()...) && (mayEndThere || cause.CheckOf(f).OfContainer())
}

// cutsOff reports whether an address is in the subnet or behind the device that a cause harms.
func cutsOff(s *facts.Snapshot, found cause.Cause, a netip.Addr) bool {
	if found.ID.Harm() == cause.HarmsSubnet {
		return found.Subnet().Contains(a)
	}
	l := s.Host.Link(s.Matches[a].Link)
	return l != nil && l.Name == found.Device()
}

func (x failure) wasRejected() bool {
	worst := x.Worst()
	return worst == facts.NoSuchName || worst == facts.ServerFailure || verdict.Is(x.end(), cause.StepPortClosed, cause.StepICMPClosed)
}

// followsFromHost reports whether a loss of the whole host may account for attempts that end on that host, or at no known place.
func (x failure) followsFromHost(f *overlaydv1.Finding) bool {
	elsewhere := x.end() != nil && (cause.ParsePlace(x.place()).IsContainer() || x.endsOnOtherMachine())
	ofOthers := merge.OfContainer(f) || cause.HasCheck(f, cause.FirewallDrop, cause.Unanswered)
	hasOwnCause := x.wasRejected() || x.intended() || x.Detached
	return f.Weight == api.WeightLoss && !ofOthers && !elsewhere && !hasOwnCause
}

// isSymptom reports whether a finding says only that a neighbour is silent. The cause may be anywhere between the two.
func isSymptom(f *overlaydv1.Finding) bool {
	id := cause.Of(f).ID
	return id == cause.NeighborFailed || id == cause.NeighborFailedGateway
}

// supersedes reports whether own, which has the place of the attempts, explains another finding. It then takes over its weight.
func (x failure) supersedes(own, other *overlaydv1.Finding) bool {
	if x.end() == nil || x.wasRejected() {
		return false
	}
	serverIsSilent := isSymptom(other) && about(other, x.Server.Addr().String())
	explainsOtherAttempts := len(other.Attempts) > 0
	if !serverIsSilent || explainsOtherAttempts {
		return false
	}
	addEffect(own, cause.CheckOf(other))
	confirm(own, other.Weight)
	return true
}

// confirms returns the weight that the attempts give to the finding of their cause. A container's firewall may be intended, and so may
// datagrams without a reply.
func (x failure) confirms(f *overlaydv1.Finding) string {
	mayBeOneWay := x.Protocol == facts.UDP && x.end() == nil && !x.Lost
	mayBeIntended := mayBeOneWay || x.intended() || cause.HasCheck(f, cause.CheckContainerFirewall, cause.CheckContainerListen)
	if mayBeIntended || cause.Of(f).Unused() || cause.Of(f).Over() {
		return api.WeightRisk
	}
	if !merge.OfContainer(f) { // these two weigh their own evidence
		return severity(!cause.HasCheck(f, cause.Unanswered, cause.CheckNames))
	}
	mayEndOutside := x.end() == nil && !inCluster(x.host, x.Server.Addr())
	return severity(cause.CheckOf(f).OfContainer() && !mayEndOutside)
}
