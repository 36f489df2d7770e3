package main

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestSilentDaemon(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	linktest.Must(t, err)
	defer listener.Close()
	client := api.NewClient(socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()

	_, err = client.AddEndpoint(ctx, &overlaydv1.AddEndpointRequest{})
	got, _ := errors.AsType[*types.Error](failed("connect", err))
	if got.Code != types.ErrTryAgainLater || !strings.Contains(got.Details, "overlayd did not answer in time") {
		t.Errorf("the runtime gets %#v", got)
	}
}
