package rules

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// The functions in this file compare failing attempts with what the operator has configured in Docker or Podman.

// client returns the state of the container that makes the attempts, or nil.
func (x failure) client() *facts.ContainerState {
	if x.Inbound {
		return x.stateAt(x.Client)
	}
	return x.stateOf(x.Container, x.changing)
}

// server returns the state of the container that the attempts go to, or nil.
func (x failure) server() *facts.ContainerState {
	if x.Inbound {
		return x.stateOf(x.Container, x.changing)
	}
	return x.stateAt(x.Server.Addr())
}

func (x failure) stateAt(a netip.Addr) *facts.ContainerState {
	if n := x.containers[a]; n != nil {
		return x.stateOf(n.Name, n.Changing)
	}
	return nil
}

// stateOf returns nil for a namespace that only shares its name with a stopped container.
func (x failure) stateOf(name string, changing bool) *facts.ContainerState {
	c := x.host.Containers.Named(name)
	if c == nil || name == "" || !c.Runs() && !changing {
		return nil
	}
	return c
}

// conditions returns a clause for each end that is not well, as in " (db is unhealthy)".
func (x failure) conditions() (text string) {
	for _, c := range slices.Compact([]*facts.ContainerState{x.client(), x.server()}) {
		if condition := c.Condition(x.host.Time); condition != "" {
			text += " (" + c.Name + " " + condition + ")"
		}
	}
	return text
}

// byEngine returns the cause that the engine's state proves, or the zero value.
func (x failure) byEngine() cause.Cause {
	if x.Meant != nil {
		return x.unpublished()
	}
	client := x.client()
	if client == nil || x.Inbound || x.Replaced || x.intended() {
		return cause.Cause{}
	}
	bearer := x.bearer()
	switch {
	case bearer != nil && !bearer.Runs() && bearer.Meets(client):
		return cause.LookupsStopped.With(args{"container": bearer.Name, "condition": bearer.Condition(x.host.Time), "logs": bearer.Logs()})
	case client.Isolated() && bearer == nil && x.leavesNetworks():
		return cause.AttemptsInternal.With(args{"container": client.Name, "networks": networksOf(client), "engine": client.Engine})
	}
	return cause.Cause{}
}

// bearer returns the container with the name that is looked up, or nil. One on a network of the client is preferred, and among those
// one that runs.
func (x failure) bearer() *facts.ContainerState {
	client := x.client()
	if x.Protocol != facts.DNS || client == nil {
		return nil
	}
	near := x.host.Containers.First(func(c *facts.ContainerState) bool { return c.Answers(x.Name) && c.Meets(client) })
	if near != nil {
		return near
	}
	return x.host.Containers.First(func(c *facts.ContainerState) bool { return c.Answers(x.Name) && c.Runs() })
}

// leavesNetworks reports whether the attempts are for a name or an address outside the client's networks.
func (x failure) leavesNetworks() bool {
	if x.Protocol == facts.DNS {
		return strings.Contains(x.Name, ".") && !strings.HasPrefix(x.Name, "tasks.")
	}
	to, from := x.Server.Addr(), x.containers[x.Client]
	if from == nil { // without a route, the kernel chooses no source address
		from = x.host.ByInode()[x.Namespace]
	}
	return from != nil && to.IsGlobalUnicast() && !slices.ContainsFunc(from.Links, func(l facts.Link) bool { return l.Covers(to) })
}

// unpublished says why a port of the host does not lead to the container that has asked for it.
func (x failure) unpublished() cause.Cause {
	c, p := x.host.Containers.Named(x.Meant.Container), x.Meant.Port
	if c == nil {
		return cause.Cause{}
	}
	a := args{"container": c.Name, "port": p.At.Port(), "to": p.To, "protocol": x.Protocol}
	switch {
	case !c.Runs():
		return cause.UnpublishedStopped.With(a).With(args{"condition": c.Condition(x.host.Time), "logs": c.Logs()})
	case p.Protocol != x.Protocol:
		return cause.UnpublishedProtocol.With(a).With(args{"has": strings.ToUpper(string(p.Protocol))})
	case !p.Covers(x.Protocol, x.Server):
		return cause.UnpublishedAddress.With(a).With(args{"address": p.At.Addr()})
	}
	return cause.Unpublished.With(a).With(args{"networks": networksOf(c), "engine": c.Engine})
}

// networksOf lists a container's networks, as in "back (bridge, internal)".
func networksOf(c *facts.ContainerState) string {
	var all []string
	for _, m := range c.Networks {
		kind := m.Driver
		if m.Internal {
			kind += ", internal"
		}
		all = append(all, m.Network+" ("+kind+")")
	}
	return list(all)
}

// neighbors lists the containers of this host that the client could look up.
func (x failure) neighbors() string {
	client := x.client()
	var names []string
	for _, c := range x.host.Containers {
		if client != nil && c != client && c.Runs() && c.Meets(client) {
			names = append(names, c.Name)
		}
	}
	slices.Sort(names)
	return list(names)
}

// serverLogs returns the command for the log of a server that does not listen, or "".
func (x failure) serverLogs() string {
	server := x.server()
	if server.Condition(x.host.Time) == "" {
		return ""
	}
	return server.Logs()
}
