package controlplane

import (
	"cmp"
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

const (
	// maxEvents limits the events of all nodes together. Each node gets an equal share.
	maxEvents = 20_000
	// historyTime limits the requests to all nodes together.
	historyTime = 8 * time.Second
)

type historian = func(context.Context, *peerv1.GetHistoryRequest) *peerv1.GetHistoryResponse

// SetHistory sets the handler for History of other nodes.
func (n *Node) SetHistory(f historian) { register(&n.handlers, f) }

// History asks the other nodes for their events. The events are not sorted. A node that does not answer is listed as missing.
func (n *Node) History(ctx context.Context, filter *overlaydv1.ListEventsRequest) (*overlaydv1.ListEventsResponse, error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	asking, cancel := context.WithTimeout(ctx, historyTime)
	defer cancel()
	// Dead nodes come last, so that their timeouts do not use up the time of the others.
	var nodes, dead []*statev1.Node
	alive := m.peers.Alive()
	for _, x := range m.peers.Others(m.peers.Newest().Nodes()) {
		if alive.Dead(x.Id) {
			dead = append(dead, x)
		} else {
			nodes = append(nodes, x)
		}
	}
	nodes = append(nodes, dead...)
	share := max(1, maxEvents/(len(nodes)+1))
	answers := peer.AskAll(nodes, func(x *statev1.Node) (*peerv1.GetHistoryResponse, error) {
		req := &peerv1.GetHistoryRequest{Filter: filter, Limit: uint32(share), Now: timestamppb.Now()}
		return peer.Ask(asking, m.peers.Node(x, peer.QuickTimeout), peer.Conn.GetHistory, req)
	})
	slices.SortFunc(answers, func(a, b peer.Answer[*statev1.Node, *peerv1.GetHistoryResponse]) int {
		return cmp.Compare(a.From.Name, b.From.Name)
	})
	out := new(overlaydv1.ListEventsResponse)
	for _, a := range answers {
		switch x := a.From; {
		case a.Err == nil:
			events := a.Value.Events[max(0, len(a.Value.Events)-share):]
			for _, e := range events {
				e.Node = x.Name // do not trust the reported name
			}
			out.Events, out.Nodes = append(out.Events, events...), append(out.Nodes, x.Name)
			out.Omitted += a.Value.Omitted
		case connect.CodeOf(a.Err) == connect.CodeUnimplemented:
			out.Missing = append(out.Missing, &overlaydv1.MissingNode{
				Node:   x.Name,
				Reason: "it runs an older release, which records no events: upgrade overlayd there to 0.4.0 or later",
			})
		default:
			out.Missing = append(out.Missing, &overlaydv1.MissingNode{Node: x.Name, Reason: silent("it", x).Error()})
			m.log.Debug("a node sent no events", "peer", x.Name, "error", a.Err)
		}
	}
	return out, ctx.Err()
}

func (s services) GetHistory(ctx context.Context, req *peerv1.GetHistoryRequest) (*peerv1.GetHistoryResponse, error) {
	list, err := handler[historian](s.handlers, connect.CodeUnimplemented, "this node records no events")
	if err != nil {
		return nil, err
	}
	return list(ctx, req), nil
}
