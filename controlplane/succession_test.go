package controlplane

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
)

// replaced waits until all hosts trust only a new CA and have a single, new gossip key.
func replaced(old *identity.Credentials, keys [][]byte, all ...*host) {
	all[0].t.Helper()
	for _, h := range all {
		h.until("another authority", func() error {
			m := h.member.Load()
			if m == nil {
				return errors.New("it is no member")
			}
			c := m.creds.Load()
			switch {
			case c.Issuer() == old.Issuer():
				return errors.New("its certificate is of the former authority")
			case c.Knows(identity.Token{Digest: old.Issuer()}):
				return errors.New("it trusts the former authority")
			case len(m.file.get().GossipKeys) != 1 || bytes.Equal(m.file.get().GossipKeys[0], keys[0]):
				return fmt.Errorf("it has %d keys of the gossip, the first one old or not", len(m.file.get().GossipKeys))
			}
			return nil
		})
	}
}

// keysOf returns a host's gossip keys.
func (h *host) keysOf() [][]byte {
	m := h.member.Load()
	return slices.Clone(m.file.get().GossipKeys)
}

// TestRotateAuthority rotates the CA while one node is offline. Old backups, tokens and disks then grant no access. The
// offline node rejoins with a new token and keeps its ID.
func TestRotateAuthority(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w, away := s.host(), s.host(), s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		away.join("away", tokens.Worker, a)
		a.voters(a, b, c)
		blue := a.propose(network("blue", 1)).Network.Id
		web := away.propose(endpoint(blue, away.id(), "web")).Endpoint.Id
		var backup bytes.Buffer
		if err := a.Backup(a.ctx(), &backup); err != nil {
			t.Fatal(err)
		}
		own := map[*host][]byte{}
		for _, h := range []*host{a, b, c, w, away} {
			own[h] = h.member.Load().creds.Load().PublicKey()
		}
		former, keys, id := a.member.Load().creds.Load(), a.keysOf(), away.id()
		away.halt()

		if err := w.RotateAuthority(w.ctx(), false); !isKind(err, statev1.Error_KIND_REFUSED) {
			t.Errorf("on a worker: %v", err)
		}
		if err := b.RotateAuthority(b.ctx(), false); err != nil {
			t.Fatal(err)
		}
		a.until("the first step", func() error {
			at, err := a.Authority(a.ctx())
			if err == nil && (at.Step != StepTrust || !slices.Equal(at.Waiting, []string{"away"})) {
				err = fmt.Errorf("it is %+v", at)
			}
			return err
		})
		if err := a.RotateAuthority(a.ctx(), false); !isKind(err, statev1.Error_KIND_REFUSED) {
			t.Errorf("while it is under way: %v", err)
		}
		if err := c.RotateAuthority(c.ctx(), true); err != nil {
			t.Fatal(err)
		}
		replaced(former, keys, a, b, c, w)
		w.propose(network("red", 2)) // the cluster keeps working

		away.open()
		away.run()
		away.until("the way back", func() error {
			if text := strings.Join(away.Problems(), "\n"); !strings.Contains(text, "overlayctl join") {
				return errors.New("it is not told: " + text)
			}
			return nil
		})
		if _, err := away.Join(away.ctx(), tokens.Worker, []string{a.control()}, away.options("away")); !errors.Is(err, ErrMember) {
			t.Errorf("with the old token: %v", err)
		}
		now, err := b.Tokens(b.ctx())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := away.Join(away.ctx(), now.Manager, []string{a.control()}, Options{}); !isKind(err, statev1.Error_KIND_REFUSED) {
			t.Errorf("with a token for another role: %v", err)
		}
		if _, err := away.Join(away.ctx(), now.Worker, []string{a.control()}, Options{}); err != nil {
			t.Fatal(err)
		}
		if away.id() != id || away.Tables().Endpoint(web) == nil || a.Tables().Node(id).GetName() != "away" {
			t.Error("it is another node now, or has lost its endpoint")
		}
		away.propose(endpoint(blue, id, "db"))
		replaced(former, keys, away)
		if text := strings.Join(away.Problems(), "\n"); text != "" {
			t.Error(text)
		}

		x := s.host()
		if _, err := x.Join(x.ctx(), tokens.Worker, []string{a.control()}, x.options("x")); err == nil {
			t.Fatal("an old token lets a node in")
		}
		leader := leaderOf(a, b, c)
		if _, err := leader.Restore(leader.ctx(), bytes.NewReader(backup.Bytes()), Options{}); err != nil {
			t.Fatal(err)
		}
		if again, err := leader.Tokens(leader.ctx()); err != nil || again != now {
			t.Errorf("the backup brought old secrets back: %v", err)
		}
		for _, h := range []*host{a, b, c, w, away} {
			h.until("the state of the backup", func() error {
				if n := len(h.Tables().Networks()); n != 1 {
					return fmt.Errorf("%d networks", n)
				}
				return nil
			})
		}
		replaced(former, keys, a, b, c, w, away)
		for h, before := range own {
			a.until("the keys of the nodes", func() error {
				now := h.member.Load().creds.Load().PublicKey()
				if bytes.Equal(now, before) || !bytes.Equal(now, a.Tables().Node(h.id()).PublicKey) {
					return fmt.Errorf("%s has its old key, or the state has another one", h.addr)
				}
				return nil
			})
		}
		x.join("x", now.Worker, b)
	})
}

// rotateWithout rotates the CA while a host is cut off. The partition stays.
func (h *host) rotateWithout(away *host) {
	h.t.Helper()
	h.site.cutOff(away)
	if err := h.RotateAuthority(h.ctx(), true); err != nil {
		h.t.Fatal(err)
	}
	h.until("the end of the rotation", func() error {
		at, err := h.Authority(h.ctx())
		if err == nil && at.Step != "" {
			err = fmt.Errorf("it is %+v", at)
		}
		return err
	})
}

// awaitAuthorityProblem waits until the problem of the check "authority" begins with want. "" = there is none.
func (h *host) awaitAuthorityProblem(want string) {
	h.t.Helper()
	h.until("the finding about the CA", func() error {
		got := ""
		for _, f := range h.Findings() {
			if f.Check == "authority" {
				got += f.Problem
			}
		}
		if !strings.HasPrefix(got, want) || (want == "" && got != "") {
			return fmt.Errorf("it is %q, want %q", got, want)
		}
		return nil
	})
}

// TestWhoMissedTheRotation checks that only the node with the earlier CA says that it was away.
func TestWhoMissedTheRotation(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, away, w := s.threeManagers()
		former, keys := a.member.Load().creds.Load(), a.keysOf()
		a.rotateWithout(away)
		replaced(former, keys, a, b, w)

		s.cutOff()
		a.halt()
		b.halt()
		w.restart()
		w.awaitAuthorityProblem("a manager has an earlier CA than this node")

		a.restart()
		b.restart()
		w.awaitAuthorityProblem("")
		away.awaitAuthorityProblem("the authority of the cluster was replaced while this node was away")
	})
}

// TestRestoreEarlierAuthority restores a backup from before a rotation on an empty host at the manager's address. The worker
// follows the remedy of its finding. The backup has its former key, so it needs a new ID.
func TestRestoreEarlierAuthority(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w := s.host(), s.host()
		w.join("w", a.init("a").Worker, a)
		backup, id := a.backup(), w.id()
		former, keys := a.member.Load().creds.Load(), a.keysOf()
		if err := a.RotateAuthority(a.ctx(), false); err != nil {
			t.Fatal(err)
		}
		replaced(former, keys, a, w)

		a.halt()
		a.dir = t.TempDir() + "/data"
		a.open()
		a.run()
		a.restore(backup, a.options("new"))
		w.awaitAuthorityProblem("a manager has an earlier CA than this node")

		now, err := a.Tokens(a.ctx())
		if err != nil {
			t.Fatal(err)
		}
		a.propose(remove(id, true))
		if err := w.Leave(w.ctx(), true); err != nil {
			t.Fatal(err)
		}
		w.join("w", now.Worker, a)
		w.propose(network("blue", 1))
		w.awaitAuthorityProblem("")
	})
}

// TestReadmitManager brings back a manager that has missed a rotation. Until Raft has caught up, its own store has the former CA.
func TestReadmitManager(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, _, away, _ := s.threeManagers()
		former := away.member.Load().creds.Load()
		a.rotateWithout(away)
		now, err := a.Tokens(a.ctx())
		if err != nil {
			t.Fatal(err)
		}

		s.cutOff()
		if _, err := away.Join(away.ctx(), now.Manager, []string{a.control()}, Options{}); err != nil {
			t.Fatal(err)
		}
		key := away.member.Load().creds.Load().PublicKey()
		if bytes.Equal(key, former.PublicKey()) {
			t.Error("it has kept its old key")
		}
		if !bytes.Equal(key, away.Tables().Node(away.id()).PublicKey) {
			t.Error("the state has another key")
		}
	})
}

// TestKeyAfterRemoval checks that removing a node triggers a gossip key rotation.
func TestKeyAfterRemoval(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w, x := s.host(), s.host(), s.host()
		tokens := a.init("a")
		w.join("w", tokens.Worker, a)
		x.join("x", tokens.Worker, a)
		old, id := a.keysOf(), x.id()
		x.halt()
		a.propose(remove(id, true))
		for _, h := range []*host{a, w} {
			h.until("another key", func() error {
				if now := h.keysOf(); len(now) != 1 || bytes.Equal(now[0], old[0]) {
					return fmt.Errorf("it has %d keys", len(now))
				}
				return nil
			})
		}
		t.Log("keys replaced")
		a.until("the gossip to go on", func() error {
			if !a.Alive()[w.id()] {
				return errors.New("w is lost")
			}
			return nil
		})
	})
}
