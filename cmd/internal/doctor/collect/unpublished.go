package collect

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/internal/kernel/holders"
)

// listens reports whether a container has a socket for a port.
type listens func(c *facts.ContainerState, protocol facts.Protocol, port uint16) bool

// meantFor returns the container that some attempts to a port of the host would reach, if that were published as the client needs it.
// It returns nil for what a public host refuses all day: single tries, and tries at ports that the operator keeps closed on purpose.
func meantFor(s *facts.Snapshot, a *facts.Attempts, listens listens) *facts.Meant {
	to := a.Server.Addr()
	toHost := s.Host.Owner(to) != nil && !to.IsLoopback()
	forwards := func(c *facts.ContainerState) bool {
		return slices.ContainsFunc(c.Published, func(p facts.Published) bool { return p.Covers(a.Protocol, a.Server) })
	}
	if !toHost || a.Outcomes[facts.Answered] > 0 || a.Total() < 2 || s.Containers.First(forwards) != nil {
		return nil
	}
	for _, c := range s.Containers {
		for _, p := range c.Requested {
			if p.At.Port() == a.Server.Port() && isMistake(&s.Host, c, p, a, listens) {
				return &facts.Meant{Container: c.Name, Port: p}
			}
		}
	}
	return nil
}

// isMistake reports whether the operator would expect some attempts to reach a container that has asked for their port number.
func isMistake(host *facts.Namespace, c *facts.ContainerState, p facts.Published, a *facts.Attempts, listens listens) bool {
	switch {
	case !c.Runs():
		return c.Crashed() && p.Covers(a.Protocol, a.Server)
	case p.Protocol != a.Protocol:
		return listens(c, a.Protocol, p.To)
	case p.Covers(a.Protocol, a.Server): // the engine has ignored the request
		return true
	}
	// The port is bound to another address. That keeps strangers out on purpose.
	return a.Client.IsPrivate() || host.Owner(a.Server.Addr()).Covers(a.Client)
}

func hasSocket(c *facts.ContainerState, protocol facts.Protocol, port uint16) (has bool) {
	file := scan.FileOf(c)
	_ = scan.Enter(&facts.Namespace{Inode: file.Inode, Path: file.Path}, func() error { // the container may have stopped
		has = holders.Bound(string(protocol), netip.AddrPortFrom(netip.Addr{}, port)) // on any address
		return nil
	})
	return has
}
