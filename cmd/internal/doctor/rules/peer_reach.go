package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Silence returns a problem description if a peer has stopped answering path probes at all its addresses, and otherwise
// "".
func Silence(all []vtep.CandidateStatus) string {
	if !allAre(all, pathmtu.StateLost) {
		return ""
	}
	return "it does not answer path probes any more: is the host up, and is the UDP port of VXLAN open in the firewalls?"
}

func allAre(all []vtep.CandidateStatus, state pathmtu.State) bool {
	return len(all) > 0 && !slices.ContainsFunc(all, func(c vtep.CandidateStatus) bool { return c.State != state.String() })
}

const cutOff = "its containers and those of {peers} do not reach each other"

// reach finds out why a peer does not answer.
func (l *link) reach() {
	n, port := l.node, l.daemon.Port
	noRoute := allAre(l.path.Candidates, pathmtu.StateNoRoute)
	failedTest := !l.local.Tested.IsZero() && len(l.path.Tests) > 0 && l.path.Tests[0].Back == 0 // probes may take longer to give up
	dark := l.silent() || noRoute || failedTest && n.Contact > facts.Answers || n.Down && !l.has(pathmtu.StateReachable)
	alive := n.Contact == facts.Answers || n.Contact == facts.NotContacted && n.Alive
	if l.outside() || l.localCause(dark, alive) || dark && l.nat() {
		return
	}
	switch problem := cmp.Or(l.peer.Problem, Silence(l.path.Candidates)); {
	case dark && n.Contact == facts.Refuses:
		l.add(merge.Stopped, api.WeightLoss, "node_down", fmt.Sprintf("overlayd does not run: the host refuses TCP port %d, and path probes get no answer", n.ControlPort),
			daemonDown, "run `systemctl start overlayd` there; if it runs already, `overlayctl doctor` there looks for a rule that rejects its ports")
	case dark && n.Contact == facts.Hangs:
		l.add(merge.Hung, api.WeightLoss, "node_down", fmt.Sprintf("overlayd hangs: TCP port %d is open, but requests and path probes get no answer", n.ControlPort),
			daemonDown, "read its log and check the load of the host, then run `systemctl restart overlayd` there")
	case dark && n.Contact == facts.Pings:
		l.add(merge.Filtered, api.WeightLoss, "node_down", "ping works between it and {peers}, but a firewall closes overlayd's ports", cutOff,
			fmt.Sprintf("open UDP port %d, TCP port %d, and port %d for both, between the nodes only; `overlayctl doctor` on a host names the rule if it is there", port, n.ControlPort, n.GossipPort))
	case dark && n.Contact == facts.Silent && n.Leads:
		l.add(merge.Unreachable, api.WeightLoss, "node_down",
			"the network between it and {peers} is down, though a majority of the managers still reaches the leader "+n.Name, cutOff,
			"check the routes and the firewalls between these hosts; `overlayctl doctor --cluster` names a rule on either of them")
	case dark && n.Contact == facts.Silent:
		l.add(merge.Unreachable, api.WeightLoss, "node_down", "{down}: neither ping nor overlayd's ports get an answer", cutOff,
			"check that the host is up and connected, and run `overlayctl doctor` on it; "+
				"if it has a new address, run `overlayctl cluster locate ADDRESS`; `overlayctl node rm` removes a node that is gone")
	case l.silent() && alive && n.OtherPort != 0 && n.OtherPort != port:
		l.add(merge.OtherPort, api.WeightLoss, "vxlan_port", fmt.Sprintf("it and {peers} use different UDP ports for VXLAN: %d and %d", min(port, n.OtherPort), max(port, n.OtherPort)), cutOff,
			"set underlay.port to the cluster's port on the host that differs, and restart overlayd there")
	case l.silent() && alive:
		l.add(merge.Closed, api.WeightLoss, "vxlan_port", fmt.Sprintf("UDP port %d is closed {direction} {peers}, though the hosts reach each other on other ports", port), cutOff,
			fmt.Sprintf("open UDP port %d for any source port of the other nodes, in the security group or the firewall in front of the host{unexamined}; if the network reserves that port, set another underlay.port on all hosts", port))
	case n.Down && !alive:
	case problem != "" && (n.Name == "" || !l.has(pathmtu.StateReachable)):
		l.add(merge.Other, api.WeightLoss, "peer", "{peers}: "+problem, cutOff, "see `overlayctl peers`")
	case n.Name == "" && l.peer.Heard.IsZero() && l.path.Sent > 0:
		l.add(merge.Other, api.WeightRisk, "peer_silent", "{peers}: packets were sent there, and nothing has ever come back", "containers behind it may be unreachable",
			fmt.Sprintf("check that it runs, that it has this host among its peers, and that UDP port %d is open between them", port))
	}
	l.control()
}

const daemonDown = "its containers have no DNS and no encrypted networks, and it learns of no changes"

// outside reports whether the peer is reachable only outside the allowed underlay.
func (l *link) outside() bool {
	c, is := l.daemon.Outside[l.address]
	if is = is && !l.has(pathmtu.StateReachable); is {
		l.add(merge.Local, api.WeightLoss, "outside_underlay", c.Problem, cutOff, c.Remedy)
	}
	return is
}

// localCause reports whether this host itself keeps the peer from answering.
func (l *link) localCause(dark, alive bool) bool {
	check, cause := "vxlan_port", facts.Cause{}
	if dark && !alive || allAre(l.path.Candidates, pathmtu.StateNoRoute) {
		check, cause = "peer", l.local.route(l.ends(), l.daemon.Addresses)
	}
	if dark && cause.Problem == "" {
		ports := []service{{Protocol: "udp", Number: l.daemon.Port, Untracked: true}}
		if check, cause = "vxlan_port", l.local.closed(l.ends(), ports...); cause.Problem != "" && l.node.Name != "" {
			cause = l.local.closed(l.ends(), append(ports, l.controlPorts()...)...)
		}
	}
	if dark && cause.Problem == "" {
		cause = l.local.ipsec(l.ends(), l.daemon.Port)
	}
	if l.peer.Filtered && cause.Problem == "" {
		problem, remedy, _ := strings.Cut(l.peer.Problem, ": ")
		check, cause = "rp_filter", facts.Cause{Problem: "{peers}: " + problem, Remedy: cmp.Or(l.local.reversePath(l.ends()), remedy+"; put the sysctl into a file in /etc/sysctl.d too")}
	}
	if cause.Problem != "" {
		l.add(merge.Local, api.WeightLoss, check, cause.Problem, cutOff, cause.Remedy)
	}
	return cause.Problem != ""
}

func (l *link) controlPorts() []service {
	return []service{{Protocol: "tcp", Number: l.node.ControlPort}, {Protocol: "udp", Number: l.node.GossipPort}, {Protocol: "tcp", Number: l.node.GossipPort}}
}

func (l *link) controlClosed() bool {
	return l.has(pathmtu.StateReachable) && l.node.Contact > facts.Hangs
}

// control checks the ports of the control plane.
func (l *link) control() {
	const changes = "changes, keys of encrypted networks and the requests of doctor and explain may not get through"
	const gossip = "the nodes consider each other down, and DNS omits their containers"
	n := l.node
	closed := n.Needed && l.controlClosed()
	if closed || n.Needed && !l.local.Tested.IsZero() { // this host does not notice a rule against incoming connections
		if c := l.local.closed(l.ends(), l.controlPorts()[0]); c.Problem != "" {
			l.add(merge.LocalControl, api.WeightRisk, "control_port", c.Problem, changes, c.Remedy)
		}
	}
	if closed {
		l.add(merge.Control, api.WeightRisk, "control_port", fmt.Sprintf("TCP port %d is closed between it and {peers}, though VXLAN works", n.ControlPort), changes,
			fmt.Sprintf("open TCP port %d for the other nodes in the firewalls; `overlayctl doctor` on a host names the rule if it is there", n.ControlPort))
	}
	if !n.Down || n.Contact != facts.Answers {
		return
	}
	if c := l.local.closed(l.ends(), l.controlPorts()[1:]...); c.Problem != "" {
		l.add(merge.LocalControl, api.WeightLoss, "node_down", c.Problem, gossip, c.Remedy)
	}
	l.add(merge.Gossip, api.WeightLoss, "node_down", "gossip does not reach {peers}, though overlayd runs there", gossip,
		fmt.Sprintf("open port %d for UDP and TCP between the hosts; after an outage, gossip needs up to a minute to recover", n.GossipPort))
}
