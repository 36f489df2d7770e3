package api

import (
	"context"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
)

// Live is implemented by a Node that reports the topology and statistics of its cluster.
type Live interface {
	GetLive(context.Context, *overlaydv1.GetLiveRequest) (*overlaydv1.GetLiveResponse, error)
}

// LocalViewer is a Live node that reports its own view of Raft and gossip.
type LocalViewer interface {
	GetLocalView(context.Context, *overlaydv1.GetLocalViewRequest) (*overlaydv1.GetLocalViewResponse, error)
}

// liveService implements overlayd.v1.LiveService.
type liveService struct{ Live }

func (s liveService) GetLocalView(ctx context.Context, req *overlaydv1.GetLocalViewRequest) (*overlaydv1.GetLocalViewResponse, error) {
	if v, ok := s.Live.(LocalViewer); ok {
		return v.GetLocalView(ctx, req)
	}
	return overlaydv1connect.UnimplementedLiveServiceHandler{}.GetLocalView(ctx, req)
}
