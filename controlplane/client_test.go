package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// A hung manager uses only its share of the deadline.
func TestAskManagersShares(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, w := s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		w.until("both managers to be known", func() error {
			if n := len(w.member.Load().peers.Managers()); n != 2 {
				return errors.New("they are not")
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(w.ctx(), time.Second)
		defer cancel()
		asked := 0
		err := w.member.Load().peers.AnyManager(peer.CallTimeout)(ctx, func(ctx context.Context, _ peer.Conn) error {
			if asked++; asked == 1 {
				<-ctx.Done()
				return connect.NewError(connect.CodeDeadlineExceeded, ctx.Err())
			}
			return ctx.Err()
		})
		if err != nil || asked != 2 {
			t.Errorf("%d managers were asked, and in the end there was %v", asked, err)
		}
	})
}

// The client tries the next manager if one lacks the method or does not know the caller yet.
func TestAskManagersDeaf(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, w := s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		w.until("both managers to be known", func() error {
			if n := len(w.member.Load().peers.Managers()); n != 2 {
				return errors.New("they are not")
			}
			return nil
		})
		for _, c := range []struct {
			status, second int // 0 = it answers
			asked          int
			code           connect.Code // at the end, 0 = none
		}{
			{http.StatusNotFound, 0, 2, 0},
			{http.StatusForbidden, 0, 2, 0},
			{http.StatusForbidden, http.StatusForbidden, 2, connect.CodePermissionDenied},
			{http.StatusNotFound, http.StatusServiceUnavailable, 2, connect.CodeUnavailable},
		} {
			asked := 0
			err := w.member.Load().peers.AnyManager(peer.CallTimeout)(w.ctx(), func(ctx context.Context, _ peer.Conn) error {
				asked++
				status := c.status
				if asked == 2 {
					status = c.second
				}
				if status == 0 {
					return nil
				}
				manager := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", status) }))
				defer manager.Close()
				_, err := peerv1connect.NewPeerServiceClient(manager.Client(), manager.URL).GetRaft(ctx, &peerv1.GetRaftRequest{})
				return err
			})
			if asked != c.asked || (err == nil) != (c.code == 0) || err != nil && connect.CodeOf(err) != c.code {
				t.Errorf("%d and then %d: %d managers were asked, and in the end there was %v", c.status, c.second, asked, err)
			}
		}
		// A manager's answer to a request that it has read is final. One that has just started Raft may defer to the next.
		w.until("the first answer to be final", func() error {
			asked := 0
			err := w.member.Load().peers.AnyManager(peer.CallTimeout)(w.ctx(), func(ctx context.Context, p peer.Conn) error {
				asked++
				_, err := p.Propose(ctx, &peerv1.ProposeRequest{Command: update(&statev1.UpdateNode{Id: a.id(), Role: worker})})
				return err
			})
			if connect.CodeOf(err) != connect.CodePermissionDenied || asked != 1 {
				return fmt.Errorf("%d managers were asked, and in the end there was %w", asked, err)
			}
			return nil
		})
	})
}
