package manager

import (
	"context"
	"testing"
)

func TestMembershipWaitsForAJoin(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var j joining
	endFirst, endRepeated := j.begin("a"), j.begin("a")
	endFirst()
	if j.await(ended, "a") == nil {
		t.Error("it does not wait for the repeated request")
	}
	if err := j.await(t.Context(), "b"); err != nil {
		t.Errorf("another node: %v", err)
	}
	endRepeated()
	if err := j.await(t.Context(), "a"); err != nil || len(j.requests) > 0 {
		t.Errorf("afterwards: %v, %v", err, j.requests)
	}
}
