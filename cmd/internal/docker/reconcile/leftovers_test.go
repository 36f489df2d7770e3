package reconcile

import (
	"slices"
	"testing"
)

// Tasks are in a map, so each plan sees them in another order.
func TestAddressListedTwiceEvictsNothing(t *testing.T) {
	eachEngine(t, "twice", func(t *testing.T, load func(string) recording) {
		s := newScene(t, load, "running")
		task := s.swarm.tasks[s.endpoint("shop/web@worker").Container.Task]
		own := len(task.NetworksAttachments)
		for _, other := range s.swarm.tasks {
			if other.ServiceID == "" {
				task.NetworksAttachments = slices.Concat(task.NetworksAttachments, other.NetworksAttachments)
			}
		}
		if len(task.NetworksAttachments) == own {
			t.Fatal("the recording has no container of docker run")
		}
		s.swarm.tasks[task.ID] = task
		for range 100 {
			if doubts := plan(&s.snapshot).doubts; len(doubts) > 0 {
				t.Fatalf("these endpoints are about to be deleted: %v", doubts)
			}
		}
	})
}
