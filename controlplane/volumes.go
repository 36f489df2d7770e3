package controlplane

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// volumesTime limits a request for volumes. The node first asks its engine, and the caller's own report is due within diagnoseTime.
const volumesTime = 3 * time.Second

type volumeReader = func(context.Context, *peerv1.GetVolumesRequest) *peerv1.GetVolumesResponse

// SetVolumes sets the handler for Volumes of other nodes.
func (n *Node) SetVolumes(f volumeReader) { register(&n.handlers, f) }

// Volumes asks another node, given by its ID, where some of its containers keep their data. The error is worded for operators.
func (n *Node) Volumes(ctx context.Context, node string, req *peerv1.GetVolumesRequest) (*peerv1.GetVolumesResponse, error) {
	m, err := n.current()
	if err != nil {
		return nil, err
	}
	x := n.Tables().Node(node)
	if x == nil {
		return nil, errors.New("its node has left the cluster")
	}
	res, err := peer.Ask(ctx, m.peers.Node(x, volumesTime), peer.Conn.GetVolumes, req)
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		return nil, fmt.Errorf("%s runs a release before 0.7.0", x.Name)
	}
	if err != nil {
		m.log.Debug("a node sent no volumes", "peer", x.Name, "error", err)
		return nil, fmt.Errorf("%s does not answer", x.Name)
	}
	return res, nil
}

func (s services) GetVolumes(ctx context.Context, req *peerv1.GetVolumesRequest) (*peerv1.GetVolumesResponse, error) {
	read, err := handler[volumeReader](s.handlers, connect.CodeUnavailable, "this node has just started: try again")
	if err != nil {
		return nil, err
	}
	return read(ctx, req), nil
}
