package controlplane

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// messages is a log that a test can read.
type messages struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (m *messages) Write(b []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.text.Write(b)
}

func (m *messages) count(text string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Count(m.text.String(), text)
}

// Workers that start before the managers look for one at their own addresses and at each other's. Nobody logs that as a
// refused connection.
func TestStartWithoutManagersIsQuiet(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, v, w := s.host(), s.host(), s.host()
		token := a.init("a").Worker
		v.join("v", token, a)
		w.join("w", token, a)
		v.until("the replica", func() error { return v.Fresh(v.ctx()) })
		for _, h := range []*host{v, w, a} {
			h.halt()
		}
		for _, h := range []*host{v, w} {
			h.log = new(messages)
			h.open()
			h.run()
		}
		for _, h := range []*host{v, w} {
			searched := h.log.count("cannot ask the managers for changes")
			h.until("two more searches for a manager", func() error {
				if h.Ask(); h.log.count("cannot ask the managers for changes") < searched+2 {
					return errors.New("they are not over")
				}
				return nil
			})
		}
		for _, h := range []*host{v, w} { // before either stops, which may reset a handshake with the other
			if h.log.count("level=WARN") > 0 {
				h.halt()
				t.Errorf("%v warns:\n%s", h.addr, &h.log.text)
			}
		}
	})
}

// A manager that looks for the leader also dials addresses without a node ID, its own among them. It does not warn of that.
func TestManagerThatDialsItselfIsQuiet(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.host()
		a.init("a")
		a.halt()
		a.log = new(messages)
		a.open()
		a.run()
		a.until("a leader", func() error { return a.Fresh(a.ctx()) })
		peers := a.member.Load().peers
		own := peers.Controls(a.Tables().Node(peers.Self.ID))[0]
		for range 20 { // the listener logs later than the dialer fails
			if _, err := peers.Dial(a.ctx(), identity.Expect{}, own, peer.ProtocolAPI); !errors.Is(err, identity.ErrOtherNode) {
				t.Fatalf("it takes itself for another node: %v", err)
			}
		}
		if a.halt(); a.log.count("refused a connection") > 0 {
			t.Errorf("it warns:\n%s", &a.log.text)
		}
	})
}
