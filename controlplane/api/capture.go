package api

import (
	"context"
	"errors"
	"sync"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

const (
	// DefaultSnap is the default snapshot length in bytes. It covers the headers and the start of the payload.
	DefaultSnap = 256
	// MaxSnap is the maximum snapshot length. It exceeds the size of any packet.
	MaxSnap = 1 << 18

	maxHosts = 1024
)

// Capturer is implemented by a Node that can capture packets.
type Capturer interface {
	// Capture calls send until ctx ends or send fails. send is safe for concurrent use. The request is validated and
	// has a snap_length.
	Capture(ctx context.Context, req *overlaydv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error
}

// captureService implements overlayd.v1.CaptureService.
type captureService struct {
	capturer Capturer
	stop     <-chan struct{}
}

func (s captureService) Capture(
	ctx context.Context, req *overlaydv1.CaptureRequest, stream *connect.ServerStream[overlaydv1.CaptureResponse],
) error {
	if err := checkCapture(req); err != nil {
		return err
	}
	var sending sync.Mutex
	return s.capturer.Capture(ctx, req, func(res *overlaydv1.CaptureResponse) error {
		sending.Lock()
		defer sending.Unlock()
		select {
		case <-s.stop:
			return connect.NewError(connect.CodeUnavailable, errors.New("the daemon is stopping"))
		default:
		}
		return bounded(ctx, func() error { return stream.Send(res) })
	})
}

func checkCapture(req *overlaydv1.CaptureRequest) error {
	if req.SnapLength == 0 {
		req.SnapLength = DefaultSnap
	}
	if req.SnapLength > MaxSnap {
		return invalid("snap_length", "%d bytes are more than any packet has; choose at most %d", req.SnapLength, MaxSnap)
	}
	if err := atMost("hosts", len(req.Hosts), maxHosts); err != nil {
		return err
	}
	if req.Cluster && len(req.Hosts) > 0 {
		return invalid("hosts", "cluster already selects all nodes; leave out hosts or cluster")
	}
	for i, h := range req.Hosts {
		if err := checkRef(element("hosts", i), h); err != nil {
			return err
		}
	}
	return nil
}
