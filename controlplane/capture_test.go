package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// A node streams captures under its own name, and only to members.
//
//test:foreground
func TestCapture(t *testing.T) {
	s := newSite(t)
	a, b := s.host(), s.host()
	b.join("b", a.init("a").Worker, a)
	a.until("the other node", func() error {
		if len(a.Tables().Nodes()) < 2 {
			return errors.New("it is not known yet")
		}
		return nil
	})
	enough := errors.New("enough")
	var got *overlaydv1.CaptureResponse
	ask := func() error {
		return a.Capture(a.ctx(), b.id(), &peerv1.CaptureRequest{Filter: "tcp"}, func(res *overlaydv1.CaptureResponse) error {
			got = res
			return enough
		})
	}
	if err := ask(); err == nil || !strings.Contains(err.Error(), "older release") {
		t.Errorf("nobody captures there: %v", err)
	}
	ended := make(chan error, 1)
	b.SetCapturer(func(ctx context.Context, req *peerv1.CaptureRequest, send func(*overlaydv1.CaptureResponse) error) error {
		err := send(&overlaydv1.CaptureResponse{Node: "a", Packets: []*overlaydv1.CapturedPacket{{Data: []byte(req.Filter)}}})
		<-ctx.Done()
		ended <- ctx.Err()
		return err
	})
	if err := ask(); !errors.Is(err, enough) || got.Node != "b" || len(got.Packets) != 1 || string(got.Packets[0].Data) != "tcp" {
		t.Errorf("%v, %v", got, err)
	}
	select {
	case <-ended:
	case <-a.ctx().Done():
		t.Error("the capture goes on though nobody wants it")
	}

	protocols := new(http.Protocols)
	protocols.SetHTTP2(true)
	stranger := &http.Transport{Protocols: protocols, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	defer stranger.CloseIdleConnections()
	stream, err := peerv1connect.NewCaptureServiceClient(&http.Client{Transport: stranger}, "https://"+b.control()).Capture(a.ctx(), &peerv1.CaptureRequest{})
	if err == nil {
		if stream.Receive() {
			t.Error("a stranger got packets")
		}
		err = stream.Err()
		stream.Close()
	}
	if connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("a stranger was told %v", err)
	}

	b.halt()
	if err := ask(); err == nil || !strings.Contains(err.Error(), "does not answer on its control port") {
		t.Errorf("it is gone: %v", err)
	}
}
