package api

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// asked is a slow Cluster that signals each call. Its Node methods are unused.
type asked struct {
	Cluster
	takes time.Duration
	begun chan struct{}
}

type unasked struct{ Node }

func (a asked) GetNode(ctx context.Context, _ *overlaydv1.GetNodeRequest) (*overlaydv1.GetNodeResponse, error) {
	close(a.begun)
	select {
	case <-time.After(a.takes):
		return &overlaydv1.GetNodeResponse{}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// A daemon that is killed gives no answer. overlayctl says what that means.
func TestBrokenOff(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1))
			c.Close()
		}
	}()
	client := NewClient(path)
	defer client.Close()
	if _, err := client.AddEndpoint(t.Context(), &overlaydv1.AddEndpointRequest{}); err == nil || !strings.Contains(Message(err), "took effect") {
		t.Errorf("the caller is told %v", err)
	}
}

// At shutdown the server lets running requests finish and returns an error for those that take too long.
func TestServerEndsInOrder(t *testing.T) {
	for name, c := range map[string]struct {
		takes time.Duration
		want  string // expected error text
	}{
		"a change that takes its time": {200 * time.Millisecond, ""},
		"one that hangs":               {time.Hour, "overlayd was stopped before this finished"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			begun := make(chan struct{})
			s, err := NewServer(unasked{}, asked{takes: c.takes, begun: begun}, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			path := filepath.Join(t.TempDir(), "s")
			sock, err := Listen(path)
			if err != nil {
				t.Fatal(err)
			}
			ctx, end := context.WithCancel(t.Context())
			served := make(chan error, 1)
			go func() { served <- s.Serve(ctx, sock) }()
			client := NewClient(path)
			defer client.Close()
			answer := make(chan error, 1)
			go func() {
				_, err := client.GetNode(t.Context(), &overlaydv1.GetNodeRequest{Node: "h1"})
				answer <- err
			}()
			<-begun
			end()
			if err := <-answer; c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(Message(err), c.want)) {
				t.Errorf("the caller is told %v, want %q", err, c.want)
			}
			if err := <-served; err != nil {
				t.Error(err)
			}
			if _, err := os.Lstat(path); err == nil {
				t.Error("the socket is still there")
			}
		})
	}
}

// Every accepted connection gets a response, even during shutdown.
func TestServerEndsUnderLoad(t *testing.T) {
	for range 20 {
		s, err := NewServer(unasked{}, prompt{}, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), "s")
		sock, err := Listen(path)
		if err != nil {
			t.Fatal(err)
		}
		sock.drainLimit = time.Minute // a caller on a busy machine can take longer than the default
		ctx, end := context.WithCancel(t.Context())
		t.Cleanup(end)
		served := make(chan error, 1)
		go func() { served <- s.Serve(ctx, sock) }()
		var callers sync.WaitGroup
		for i := range 40 {
			callers.Go(func() {
				client := NewClient(path)
				defer client.Close()
				if i == 20 {
					end()
				}
				_, err := client.GetNode(t.Context(), &overlaydv1.GetNodeRequest{Node: "h1"})
				if _, refused := errors.AsType[*DialError](err); err != nil && !refused {
					t.Errorf("one who could connect gets %v", err)
				}
			})
		}
		callers.Wait()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}
}

// prompt is a Cluster that answers at once.
type prompt struct{ Cluster }

func (prompt) GetNode(context.Context, *overlaydv1.GetNodeRequest) (*overlaydv1.GetNodeResponse, error) {
	return &overlaydv1.GetNodeResponse{}, nil
}
