package testbed

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// maxManagers is the maximum number of managers in a cluster.
const maxManagers = 7

// ClusterHosts returns the cluster's hosts. The first one runs init.
func (sc Scenario) ClusterHosts() []*HostSpec {
	var out []*HostSpec
	for i := range sc.Hosts {
		if sc.Hosts[i].Cluster != "" {
			out = append(out, &sc.Hosts[i])
		}
	}
	return out
}

// HasCluster reports whether any host is in a cluster.
func (sc Scenario) HasCluster() bool { return len(sc.ClusterHosts()) > 0 }

// Managers returns the number of managers.
func (sc Scenario) Managers() int {
	n := 0
	for _, h := range sc.ClusterHosts() {
		if h.Cluster == Manager {
			n++
		}
	}
	return n
}

// clusterFamily is the family of the address that the hosts of the cluster prefer.
func (sc *Scenario) clusterFamily() Family {
	if all := sc.ClusterHosts(); len(all) > 0 && all[0].Underlay[0].Addr().Is6() {
		return IPv6
	}
	return IPv4
}

// containerHost finds the host that a container is on, or nil.
func (sc *Scenario) containerHost(container string) *HostSpec {
	for i := range sc.Hosts {
		if slices.Contains(sc.Hosts[i].Containers, container) {
			return &sc.Hosts[i]
		}
	}
	return nil
}

// OfCluster reports whether the cluster manages the network.
func (n *NetworkSpec) OfCluster() bool { return len(n.Endpoints) > 0 }

// reaches reports whether a host or one of its containers is on the network.
func (n *NetworkSpec) reaches(h *HostSpec) bool {
	_, member := n.Members[h.Name]
	return member || slices.ContainsFunc(n.Endpoints, func(e EndpointSpec) bool { return slices.Contains(h.Containers, e.Container) })
}

// checkCluster validates the hosts' cluster roles and containers. Host defaults must already be filled in.
func (sc *Scenario) checkCluster() error {
	if all := sc.ClusterHosts(); len(all) > 0 && all[0].Cluster == Worker {
		return fmt.Errorf("hosts: %s is the first host of the cluster, so it has to be a %s", all[0].Name, Manager)
	}
	if n := sc.Managers(); n > maxManagers {
		return fmt.Errorf("hosts: %d managers: a cluster has at most %d", n, maxManagers)
	}
	taken := map[string]bool{RouterName: true}
	for _, h := range sc.Hosts {
		taken[h.Name] = true
	}
	for i := range sc.Hosts {
		h := &sc.Hosts[i]
		if err := sc.checkMember(h); err != nil {
			return fmt.Errorf("hosts[%d] (%s): %w", i, h.Name, err)
		}
		for _, name := range h.Containers {
			switch {
			case !hostNames.MatchString(name):
				return fmt.Errorf("hosts[%d] (%s): containers: %q: use lowercase letters, digits and hyphens, at most 14, a letter first",
					i, h.Name, name)
			case taken[name]:
				return fmt.Errorf("hosts[%d] (%s): containers: %s is the name of the router, a host or another container, too",
					i, h.Name, name)
			}
			taken[name] = true
		}
	}
	return nil
}

// checkMember validates one host's cluster settings.
func (sc *Scenario) checkMember(h *HostSpec) error {
	switch {
	case h.Cluster == "":
		return nil
	case h.Cluster != Manager && h.Cluster != Worker:
		return fmt.Errorf("cluster: %q is neither %s nor %s", h.Cluster, Manager, Worker)
	case h.Overlayd.Queues != 0 || h.Overlayd.BusyPoll != 0 || h.Overlayd.Checksum != "":
		return errors.New("overlayd: queues, busy_poll and checksum need a configuration file, and cluster hosts have none: remove them")
	case !h.Address(sc.clusterFamily()).IsValid():
		return fmt.Errorf("underlay: the cluster prefers %s, and the host has no such address", sc.clusterFamily())
	}
	return nil
}

// checkEndpoints validates a cluster network.
func (sc *Scenario) checkEndpoints(n *NetworkSpec) error {
	switch {
	case len(n.Members) > 0:
		return errors.New("members: a network with endpoints is a cluster network, where hosts have no addresses: " +
			"remove members or endpoints")
	case n.AllowNested:
		return errors.New("allow_nested: networks of the cluster have no such setting")
	case n.Underlay != "":
		return errors.New("underlay: the cluster uses the addresses of its hosts in their order: leave it out")
	}
	for i, e := range n.Endpoints {
		fail := func(format string, args ...any) error {
			return fmt.Errorf("endpoints[%d] (%s): %s", i, e.Container, fmt.Sprintf(format, args...))
		}
		switch h := sc.containerHost(e.Container); {
		case h == nil:
			return fail("container: no host has it: add it to the containers of one")
		case h.Cluster == "":
			return fail("container: endpoints need a cluster, and its host %s is in none: add cluster: %s", h.Name, Worker)
		}
		if slices.ContainsFunc(n.Endpoints[:i], func(o EndpointSpec) bool { return o.Container == e.Container }) {
			return fail("container: it has an interface on this network already")
		}
		for j, ip := range e.IP {
			within := func(p netip.Prefix) bool { return p.Contains(ip) }
			k := slices.IndexFunc(n.Subnets, within)
			switch {
			case k < 0:
				return fail("ip: %s is in none of the subnets", ip)
			case slices.ContainsFunc(e.IP[:j], n.Subnets[k].Contains):
				return fail("ip: two addresses of %s", n.Subnets[k])
			}
		}
	}
	return nil
}
