package merge

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// observation is a symptom with its observer.
type observation struct {
	*peerv1.Symptom
	by *peerv1.Report
}

type pair [2]string

func (o observation) pair() pair { return pair{min(o.by.Node, o.Peer), max(o.by.Node, o.Peer)} }

func (o observation) involves(node string) bool { return o.by.Node == node || o.Peer == node }

// fault is a finding with the nodes that suffer from it.
type fault struct {
	*overlaydv1.Finding
	kind  kind
	peers []string
}

// culprit returns the node that explains the most observations. At a tie, the node that hears nothing has the closed port.
// Symptoms of other kinds decide last.
func (m *merger) culprit(k kind, all []observation) string {
	switch k.blame {
	case observer:
		return all[0].by.Node
	case peer:
		return all[0].Peer
	}
	var nodes []string
	pairs, deaf := countPairs(all), map[string]int{}
	for _, o := range all {
		both := []string{o.by.Node, o.Peer}
		if k.blame == ratherPeer {
			slices.Reverse(both)
		}
		nodes = append(nodes, both...)
		if k.name == Closed && o.by.Tested && o.Heard {
			deaf[o.Peer] = 1
		}
	}
	return slices.MaxFunc(nodes, func(a, b string) int { return cmp.Or(pairs[a]-pairs[b], deaf[a]-deaf[b], m.pairs[a]-m.pairs[b]) })
}

// blame returns the causes for observations of one kind.
func (m *merger) blame(k kind, all []observation) (out []*fault) {
	if c := m.everywhere(k, all); c != nil {
		return []*fault{c}
	}
	for len(all) > 0 {
		node := m.culprit(k, all)
		var own []observation
		all = slices.DeleteFunc(all, func(o observation) bool {
			asObserver := o.by.Node == node && (k.blame != peer || m.answered[o.Peer])
			asPeer := o.Peer == node && k.blame != observer
			blamed := asObserver || asPeer
			if blamed {
				own = append(own, o)
			}
			return blamed
		})
		out = append(out, m.describe(k, node, own))
	}
	return out
}

// everywhere returns one cause if three or more nodes all have a symptom with each other, as with a shared security group.
func (m *merger) everywhere(k kind, all []observation) *fault {
	pairs := slices.Collect(maps.Values(countPairs(all))) // one number for each node
	if nodes := len(pairs); k.blame < ratherObserver || nodes < 3 || slices.Min(pairs) < nodes-1 {
		return nil
	}
	c := m.describe(k, all[0].by.Node, all)
	c.OtherNodes = slices.Clone(c.peers)
	return c
}

// describe fills in the texts of the node's own observation, or else of the first.
func (m *merger) describe(k kind, node string, all []observation) *fault {
	first := all[max(0, slices.IndexFunc(all, func(o observation) bool { return o.by.Node == node }))]
	c := &fault{Finding: proto.CloneOf(first.Finding), kind: k}
	c.Node, c.CutOff = node, k.cutsOff
	for _, o := range all {
		c.SeenBy = append(c.SeenBy, o.by.Node)
		c.peers = append(c.peers, o.by.Node, o.Peer)
	}
	c.SeenBy = sorted(c.SeenBy)
	c.peers = slices.DeleteFunc(sorted(c.peers), func(p string) bool { return p == node })
	peers, path := printable.List(c.peers), "the path from "
	labelled := peers
	if first.by.Node == node {
		path = "the path to "
		if len(c.peers) == 1 && first.Address != first.Peer {
			labelled += " (" + first.Address + ")"
		}
	}
	if k.name == Stopped && m.answered[node] {
		rejected := cause.NodeDownRejected.With(nil).Finding()
		c.Cause, c.Problem, c.Effect, c.Remedy = rejected.Cause, rejected.Problem, "", rejected.Remedy
	}
	direction, down := brokenDirection(node, all), m.whatIsDown(node, peers)
	unexamined := ""
	if !m.answered[node] || !m.answered[c.peers[0]] {
		unexamined = " (`overlayctl doctor --cluster` reads the firewalls of the other hosts too)"
	}
	if c.Cause != "" {
		c.Arguments = cause.Of(c).With(cause.Args{"peers": labelled, "path": path + labelled, "direction": direction, "down": down}).Args
	}
	fill := func(text, peers string) string {
		return strings.NewReplacer(
			"{peers}", peers,
			"{path}", path+peers,
			"{direction}", direction,
			"{down}", down,
			"{unexamined}", unexamined,
		).Replace(text)
	}
	c.Problem, c.Effect, c.Remedy = fill(c.Problem, labelled), fill(c.Effect, peers), fill(c.Remedy, peers)
	return c
}

// brokenDirection says in which direction the traffic of a node fails. A direction in which test packets were heard works.
func brokenDirection(node string, all []observation) string {
	var hears, isHeard bool
	for _, o := range all {
		if o.by.Tested && o.Heard {
			hears = hears || o.by.Node == node
			isHeard = isHeard || o.Peer == node
		}
	}
	switch {
	case hears && !isHeard:
		return "outbound to"
	case isHeard && !hears:
		return "inbound from"
	}
	return "between it and"
}

// whatIsDown says whether an unreachable node is down, or the network that leads to it.
func (m *merger) whatIsDown(node, peers string) string {
	switch {
	case m.answered[node]:
		return "the network between it and " + peers + " is down"
	case len(m.answered) == 1: // one observer cannot tell these apart
		return "the host is down or disconnected, or only the path to it is cut"
	}
	return "the host is down or disconnected"
}
