package controlplane

import (
	"context"
	"errors"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// SetDockerHost sets the handler for SurveySubnets of other nodes. A node without one counts as a host without Docker.
func (n *Node) SetDockerHost(h peerv1connect.DockerHostServiceHandler) { register(&n.handlers, h) }

// SubnetSurvey is the answer of one node to SurveySubnets.
type SubnetSurvey struct {
	Node   *statev1.Node
	Answer *peerv1.SurveySubnetsResponse // nil if Err is set
	Err    error                         // the node is down or silent, or runs a release before 0.7.0
}

// SurveySubnets asks the other nodes, and returns the answers by the order of their names. It leaves out the hosts without Docker.
func (n *Node) SurveySubnets(ctx context.Context, req *peerv1.SurveySubnetsRequest) ([]SubnetSurvey, error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	alive, nodes := m.peers.Alive(), m.peers.Others(m.peers.Newest().Nodes())
	slices.SortFunc(nodes, func(a, b *statev1.Node) int { return strings.Compare(a.Name, b.Name) })
	answers := peer.AskAll(nodes, func(x *statev1.Node) (*peerv1.SurveySubnetsResponse, error) {
		if alive.Dead(x.Id) {
			return nil, errors.New("it is down")
		}
		return peer.Ask(ctx, m.peers.Node(x, peer.CallTimeout), peer.Conn.SurveySubnets, req)
	})
	var all []SubnetSurvey
	for _, a := range answers {
		if connect.CodeOf(a.Err) == connect.CodeNotFound {
			continue
		}
		if a.Err == nil {
			printable.Message(a.Value) // its text reaches the user's terminal
		}
		all = append(all, SubnetSurvey{Node: a.From, Answer: a.Value, Err: a.Err})
	}
	return all, nil
}

func (s services) SurveySubnets(ctx context.Context, req *peerv1.SurveySubnetsRequest) (*peerv1.SurveySubnetsResponse, error) {
	h, err := handler[peerv1connect.DockerHostServiceHandler](s.handlers, connect.CodeNotFound, "this node has no Docker engine")
	if err != nil {
		return nil, err
	}
	return h.SurveySubnets(ctx, req)
}
