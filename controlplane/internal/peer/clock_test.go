package peer

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
)

// A manager that rejects a certificate because of clock skew counts as unreachable, and the error mentions the clocks.
func TestRefusedByAnotherClock(t *testing.T) {
	for _, c := range []struct {
		ahead        time.Duration
		reason, want string
		code         connect.Code
	}{
		{400 * 24 * time.Hour, errOverdue.Error(), "behind its clock", connect.CodeUnavailable},
		{400 * 24 * time.Hour, "it was removed", "403", connect.CodePermissionDenied},
		{0, errOverdue.Error(), "403", connect.CodePermissionDenied},
	} {
		manager := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Date", time.Now().Add(c.ahead).UTC().Format(http.TimeFormat))
			http.Error(w, c.reason, http.StatusForbidden)
		}))
		client := &http.Client{Transport: new(Clocks).Reader("manager", manager.Client().Transport)}
		_, err := peerv1connect.NewPeerServiceClient(client, manager.URL).GetRaft(t.Context(), &peerv1.GetRaftRequest{})
		manager.Close()
		if connect.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v ahead, %q: got %v, want %v with %q", c.ahead, c.reason, err, c.code, c.want)
		}
	}
}
