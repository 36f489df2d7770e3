package controlplane

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// clone makes a host with a copy of another one's disk, at an address of its own.
func (s *site) clone(of *host) *host {
	s.t.Helper()
	s.next++
	h := &host{t: s.t, site: s, dir: filepath.Join(s.t.TempDir(), "data")}
	b := s.base
	b[3] = s.next
	h.addr = netip.AddrFrom4(b)
	copyDisk(s.t, h.dir, of.dir)
	h.open()
	return h
}

// copyDisk copies a data directory to a new path.
func copyDisk(t *testing.T, to, from string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
	for _, private := range []string{"", "identity"} {
		if err := os.Chmod(filepath.Join(to, private), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	files, err := os.ReadDir(filepath.Join(to, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if err := os.Chmod(filepath.Join(to, "identity", f.Name()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// Of two hosts with one identity, the one at an unregistered address changes nothing. Both report the clone.
func TestClonedHost(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		blue := a.propose(network("blue", 1)).Network
		web := b.propose(endpoint(blue.Id, b.id(), "web")).Endpoint
		for i, original := range []*host{a, b} { // a manager would vote twice
			original.halt()
			original.open()
			copied := s.clone(original)
			original.run()
			original.until("the first host to work", func() error { return original.Fresh(original.ctx()) })
			copied.run()
			copied.until("the copy to notice", func() error {
				if !copied.IsCopy() {
					return errors.New("it takes itself for a member")
				}
				return nil
			})
			_, err := copied.Propose(copied.ctx(), &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: web.Id}}})
			if !isKind(err, statev1.Error_KIND_REFUSED) || !strings.Contains(err.Error(), original.addr.String()) {
				t.Errorf("the copy proposes a change: %v", err)
			}
			if copied.raft() != nil {
				t.Error("the copy has a vote")
			}
			original.until("the first host to say so", func() error {
				if p := original.Doubles(); len(p) != 1 || !strings.Contains(p[0], "copy") {
					return errors.New(strings.Join(p, ", "))
				}
				return nil
			})
			// The clone gives up the identity, and the original keeps it.
			if err := copied.Leave(copied.ctx(), false); err != nil {
				t.Fatal(err)
			}
			if copied.id() != "" || copied.IsCopy() {
				t.Error("the copy still has the identity")
			}
			if original.Tables().Node(original.id()) == nil || original.propose(network("of-"+original.id(), byte(2+i))) == nil {
				t.Error("the first host is no member any more")
			}
		}
		if a.Tables().Endpoint(web.Id) == nil {
			t.Error("the endpoint is gone")
		}
	})
}

// A disk that is moved to another machine with another address continues as the same node.
func TestMovedDisk(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		b.halt()
		b.open()
		moved := s.clone(b)
		moved.member.Load().file.local.Machine = "another-machine"
		moved.run()
		moved.propose(network("blue", 1))
		if moved.IsCopy() || moved.member.Load().file.local.Machine == "another-machine" {
			t.Error("it is taken for a copy, or the machine is not noted")
		}
		// The first host starts after all.
		b.run()
		moved.until("one of two to stand aside", func() error {
			if moved.IsCopy() == b.IsCopy() {
				return errors.New("both take themselves for the node")
			}
			return nil
		})
	})
}
