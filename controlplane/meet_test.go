package controlplane

import (
	"fmt"
	"testing"
	"time"
)

// New nodes join gossip as soon as they know each other. They do not wait for the periodic rejoin, which takes at least
// 10 s.
func TestMeetAtOnce(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		h, x := s.host(), s.host()
		tokens := h.init("n0")
		x.join("n1", tokens.Worker, h)
		joined := time.Now()
		x.until("the gossip of the manager", func() error {
			if alive := x.Alive(); !alive[h.id()] {
				return fmt.Errorf("it knows %v", alive)
			}
			return nil
		})
		if took := time.Since(joined); took > 5*time.Second {
			t.Errorf("a node that joined heard the manager after %v", took)
		}
	})
}
