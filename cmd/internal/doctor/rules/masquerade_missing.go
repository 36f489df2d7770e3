package rules

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

var _ = register(host, masqueradeMissing)

// masqueradeMissing reports bridges whose NAT rules a firewall reload has removed. Others than Docker's default ones may be routed or
// internal, so they count only if their egress fails.
func masqueradeMissing(s *facts.Snapshot, r *report) {
	if s.Host.Firewall == nil || s.Host.Default() == nil {
		return
	}
	for _, site := range s.Host.Sites() {
		if !site.Occupied || !site.Subnet.Addr().IsPrivate() {
			continue
		}
		if nat := s.Host.Masquerade(site); nat.SNAT != nil || nat.Depends != 0 {
			continue
		}
		containers := onBridge(s, site.Example)
		byDefault := (site.Device == "docker0" || site.Device == "docker_gwbridge") && !site.Six()
		if byDefault || egressFails(s, site, containers) {
			r.add(cause.MasqueradeMissing.With(args{"subnet": site.Subnet, "bridge": site.Device}), subjectsOf(containers...)...)
		}
	}
}

// egressFails reports whether the host forwards the attempts of a site that need NAT, and they get no answer.
func egressFails(s *facts.Snapshot, site facts.Site, containers []attachment) bool {
	uplink, _ := s.Host.Uplink()
	if s.Host.Firewall.Through(site.Egress(uplink), firewall.Forward).Dropped {
		return false
	}
	onSite := func(namespace uint64) bool {
		return slices.ContainsFunc(containers, func(a attachment) bool { return a.container.Inode == namespace })
	}
	isEgress := func(namespace uint64, to netip.Addr) bool {
		public := to.Is6() == site.Six() && to.IsGlobalUnicast() && !to.IsPrivate() && s.Host.Owner(to) == nil
		return public && onSite(namespace)
	}
	if s.Watch == nil && s.Evidence != nil { // it is from an older release
		return slices.ContainsFunc(s.Evidence.Losses, func(l *facts.Losses) bool {
			return slices.ContainsFunc(l.Stalls, func(x facts.Stall) bool {
				return isEgress(l.Namespace, x.Remote) && x.Opening > x.Working && x.Opening*x.Tries > 1
			})
		})
	}
	isRouted := s.Watch != nil && slices.ContainsFunc(s.Watch.Attempts, func(x *facts.Attempts) bool {
		to := x.Server.Addr()
		beyondHost := to.Is4() && to.IsGlobalUnicast() && !inCluster(s, to)
		return onSite(x.Namespace) && !x.Inbound && beyondHost && x.Outcomes[facts.Answered] > 0
	})
	return slices.ContainsFunc(s.Watch.Failures(), func(x *facts.Attempts) bool {
		leftHost := x.Trace == nil || !x.Trace.Located && !x.Trace.Answered
		if !leftHost || x.Protocol == facts.UDP || x.Outcomes[facts.NoAnswer] != x.Total() {
			return false
		}
		if x.Trace == nil || !x.Trace.LeftFor.IsValid() {
			return isEgress(x.Namespace, x.Server.Addr())
		}
		// Docker's resolver passes a query on, often to a private address. That needs NAT too, unless the network is meant to be routed.
		to := x.Trace.LeftFor
		leftSite := onSite(x.Namespace) && to.Is4() && !site.Six() && !x.Trace.Tunneled
		return leftSite && meantToMasquerade(s, x.Container) && !isRouted || isEgress(x.Namespace, to)
	})
}

// meantToMasquerade reports whether a container's engine is configured to masquerade the egress of all its networks.
func meantToMasquerade(s *facts.Snapshot, container string) bool {
	c := s.Containers.Named(container)
	return c != nil && len(c.Networks) > 0 && !slices.ContainsFunc(c.Networks, func(m facts.Membership) bool { return !m.Masquerade })
}
