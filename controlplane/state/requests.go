package state

import (
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// maxRequests is the number of cached results. It covers 15 s of retries at 1,000 requests per second.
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

// add caches the result of a new request. The caller must not modify the result afterwards.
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
		return invalid("request_id", "%s is not a request ID", show(m.RequestId))
	}
	if r.byID[m.RequestId] != nil {
		return invalid("request_id", "%s is listed twice", show(m.RequestId))
	}
	if m.Result == nil {
		return invalid("result", "it is missing")
	}
	if len(r.queue) == maxRequests {
		return invalid("", "it exceeds the limit of %d cached requests", maxRequests)
	}
	r.add(m.RequestId, proto.CloneOf(m.Result))
	return nil
}
