package compare

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
)

// The local paths, which cross no tunnel. Each is a group of the report.
const (
	egressPath    = "egress"
	publishedPath = "published"
	oneHostPath   = "one-host"
	hostPath      = "host"
)

// localContainers is the number of containers in the lab of a local path.
const localContainers = 2

// localMTU is the MTU that overlayd gives the containers of a lab. The plain bridge gets it too, or its ratios would show the
// cost of the MTU and not that of the path.
const localMTU = 1500 - vxlanOverhead

// localWorkloads returns the workloads of the local paths. The others would more than double their time.
func localWorkloads() []string { return []string{oneFlow, roundTripWorkload, connectWorkload} }

// addLocalPaths adds overlayd and a plain bridge for each local path. Their wire is a veth, because the cost of a simulated NIC would
// hide a part of the difference.
func (v *overview) addLocalPaths() {
	if !slices.ContainsFunc(v.loads, func(l loadSpec) bool { return slices.Contains(localWorkloads(), l.Name) }) {
		v.warnings = append(v.warnings,
			"the local paths were not measured: add one of "+strings.Join(localWorkloads(), ", ")+" to --workloads.")
		return
	}
	for _, g := range []report.Group{
		{Name: egressPath, Title: "Egress from a container to an outside host"},
		{Name: publishedPath, Title: "From an outside host to a published port"},
		{Name: oneHostPath, Title: "Two containers of one host"},
		{Name: hostPath, Title: "From the host itself to an outside host"},
	} {
		g.Subject, g.Baseline = overlaydName+"-"+g.Name, "bridge-"+g.Name
		bridge := contender{
			name:       g.Baseline,
			about:      "containers on a Linux bridge with NAT and no filter rules",
			kind:       testbed.Kernel,
			wire:       wireOffload,
			containers: true,
			baseline:   g.Baseline,
			group:      g.Name,
		}
		overlayd := bridge
		overlayd.name, overlayd.about, overlayd.kind = g.Subject, "containers on an overlayd network", testbed.Overlayd
		g.Title += ", beside a plain bridge with masquerade and the same MTU"
		v.contenders = append(v.contenders, bridge, overlayd)
		v.groups = append(v.groups, g)
	}
}

// isLocal reports whether the contender measures a local path.
func (c *contender) isLocal() bool {
	return slices.Contains([]string{egressPath, publishedPath, oneHostPath, hostPath}, c.group)
}

// setUpLocalPath sets s.path. All local paths have the same lab, so that they pass the same rules: a host with two containers, of which
// the second has a published port, and an outside host.
func (s *contenderLab) setUpLocalPath(ctx context.Context) error {
	if err := setUpEgress(localContainers)(s); err != nil {
		return err
	}
	host, outside := s.lab.Hosts()[0], s.lab.Hosts()[1]
	server, err := s.publishServer(ctx)
	if err != nil {
		return fmt.Errorf("publish a port for %s: %w", s.name, err)
	}
	switch s.group { // setUpEgress has set the path for egress
	case publishedPath:
		s.path = path{from: outside, to: s.inside[1], address: host.Underlay()[0].Addr(), translated: server}
	case oneHostPath:
		s.path = path{from: s.inside[0], to: s.inside[1], address: server}
	case hostPath:
		s.path.from = host
	}
	return nil
}

// publishServer publishes the generator's port of the second container, and returns that container's address.
func (s *contenderLab) publishServer(ctx context.Context) (netip.Addr, error) {
	if s.kind != testbed.Overlayd {
		bridge, server := s.egressBridge(), addressOf(2).Addr()
		return server, errors.Join(bridge.skipIPHooks(), bridge.publish(defaultPort, server))
	}
	c := s.lab.Containers()[1]
	_, err := c.Host().Overlayctl(ctx, "endpoint", "update", network, c.Name(), "--publish", fmt.Sprintf("%d:%[1]d", defaultPort))
	return c.Overlays(network)[0], err
}
