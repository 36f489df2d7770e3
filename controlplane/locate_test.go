package controlplane

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// renumber restarts all hosts at addresses that none of them knows.
func (s *site) renumber(all ...*host) {
	for _, h := range all {
		h.halt()
	}
	for _, h := range all {
		unused := s.host()
		unused.halt()
		h.moveTo(unused.addr)
		h.until("the ports to open", func() error {
			if h.member.Load().peers.Gossip() == nil { // it starts after the control port
				return errors.New("gossip does not run")
			}
			return nil
		})
	}
}

func (h *host) locates(other *host) bool {
	h.t.Helper()
	found, err := h.Locate(h.ctx(), []string{other.addr.String()})
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Logf("%v finds %v", h.addr, found[0])
	return found[0].Problem == ""
}

func TestLocate(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.threeManagers()
		a.at(a, b, c, w)
		stranger := s.host()
		stranger.init("stranger")
		s.renumber(a, b, c, w)
		if w.locates(stranger) || w.locates(w) {
			t.Error("it accepts a node of another cluster, or itself")
		}
		for _, remotes := range [][]string{nil, {""}, {":7789"}, {"192.0.2.1:0"}, {"192.0.2.1:x"}, {"192.0.2.0/24"}} {
			if _, err := w.Locate(w.ctx(), remotes); err == nil {
				t.Errorf("%q is accepted", remotes)
			}
		}
		// a tells the others where b and c are.
		if !a.locates(b) || !a.locates(c) || !b.locates(a) || !c.locates(a) || !w.locates(a) {
			t.Fatal("a member is not found")
		}
		a.at(a, b, c, w)
	})
}

func TestBeacons(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.threeManagers()
		all := []*host{a, b, c, w}
		a.at(all...)
		a.until("no node to be isolated", func() error {
			if slices.ContainsFunc(all, func(h *host) bool { return h.member.Load().isolated() }) {
				return errors.New("one is")
			}
			return nil
		})
		stranger := s.host()
		stranger.init("stranger")
		s.renumber(all...)
		time.Sleep(beaconEvery)
		if !a.member.Load().isolated() || !w.member.Load().isolated() {
			t.Fatal("a node with only former addresses is not isolated")
		}
		learns := func(h *host, lan string, from *host) bool {
			m := h.member.Load()
			h.cfg.LANs = func() map[string][]netip.Prefix {
				return map[string][]netip.Prefix{"eth0": {netip.MustParsePrefix(lan)}}
			}
			m.heardBeacon(b.id(), from.addr)
			ctx, cancel := context.WithTimeout(h.ctx(), beaconPause)
			defer cancel()
			m.answerBeacons(ctx)
			return slices.Contains(m.peers.Controls(h.Tables().Node(b.id())), from.control())
		}
		const lan = "127.0.0.0/8"
		if learns(a, lan, stranger) || learns(a, lan, c) {
			t.Error("a manager believes a beacon from another host's address")
		}
		if learns(a, "192.0.2.0/24", b) {
			t.Error("a manager answers outside its LANs")
		}
		if learns(w, lan, b) {
			t.Error("a worker answers")
		}
		if !learns(a, lan, b) {
			t.Error("a manager does not answer")
		}
	})
}
