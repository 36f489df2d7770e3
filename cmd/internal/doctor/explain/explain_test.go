package explain

import (
	"testing"

	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
)

// The callers use a response without an error, some in a goroutine of their own. So one faulty node could end the daemon.
func TestAnswerWithoutTraceIsAnError(t *testing.T) {
	if out, err := responseOf("h2", &peerv1.ExplainResponse{Connection: true}); err == nil {
		t.Errorf("the response is %v, without an error", out)
	}
}
