package state

import (
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// maxRequests is how many are remembered. Whoever repeats a request does so for some 15 s, in which a thousand others
	// a second may come.
	maxRequests  = 1 << 14
	maxRequestID = 128 // bytes
)

// requests stores the results of the latest requests. A request that is proposed again because its answer was lost is
// then not applied again. The oldest is dropped first.
type requests struct {
	queue []*statev1.AppliedRequest // the oldest first
	byID  map[string]*statev1.Result
}

func newRequests() *requests { return &requests{byID: map[string]*statev1.Result{}} }

// add keeps the result of a request that is not there yet. The result is not to be changed afterwards.
func (r *requests) add(id string, result *statev1.Result) {
	if len(r.queue) == maxRequests {
		delete(r.byID, r.queue[0].RequestId)
		r.queue[0] = nil
		r.queue = r.queue[1:]
	}
	r.queue = append(r.queue, &statev1.AppliedRequest{RequestId: id, Result: result})
	r.byID[id] = result
}

// restore adds a request of a snapshot.
func (r *requests) restore(m *statev1.AppliedRequest) *refusal {
	if m.RequestId == "" || len(m.RequestId) > maxRequestID {
		return invalid("request_id", "%s is no ID of a request", show(m.RequestId))
	}
	if r.byID[m.RequestId] != nil {
		return invalid("request_id", "%s is listed twice", show(m.RequestId))
	}
	if m.Result == nil {
		return invalid("result", "it is missing")
	}
	if len(r.queue) == maxRequests {
		return invalid("", "it is one more than the %d requests that are kept", maxRequests)
	}
	r.add(m.RequestId, proto.CloneOf(m.Result))
	return nil
}
