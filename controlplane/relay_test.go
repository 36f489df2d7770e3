package controlplane

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// signedBy returns the gossip message for a batch, in the name of signer and with the key of h.
func (h *host) signedBy(signer string, b *statev1.Batch) []byte {
	h.t.Helper()
	data, err := proto.Marshal(b)
	signature, serr := h.member.Load().creds.Load().Sign(data)
	message, merr := proto.Marshal(&statev1.SignedBatch{Batch: data, Signer: signer, Signature: signature})
	if err := errors.Join(err, serr, merr); err != nil {
		h.t.Fatal(err)
	}
	return message
}

func TestRelay(t *testing.T) {
	s := newSite(t)
	a, b, c := s.host(), s.host(), s.host()
	token := a.init("a").Worker
	b.join("b", token, a)
	c.join("c", token, a)
	created := a.propose(network("blue", 1)).Network
	for _, h := range []*host{b, c} {
		h.until("the network", func() error {
			if h.Tables().NetworkByName("blue") == nil {
				return errors.New("it is not there")
			}
			return nil
		})
	}
	m, via := c.member.Load(), c.Tables().Node(b.id())
	index := c.Tables().Index()

	// A batch that the copy has from a manager is still passed on, once.
	if err := m.relay.ask(c.ctx(), via, limit, func(ctx context.Context, p peerv1connect.PeerServiceClient) error {
		return fetchChanges(ctx, m, p, true)
	}); err != nil {
		t.Fatalf("a snapshot through another worker: %v", err)
	}
	old := a.signedBy(a.id(), &statev1.Batch{ClusterId: m.local.ClusterID, Previous: 0, Index: 1, Deltas: []*statev1.Delta{{Index: 1, Rules: 2}}})
	if first, second := m.deliver(old), m.deliver(old); !first || second {
		t.Errorf("a known batch is passed on: %v, and again: %v", first, second)
	}

	// Gossip keys come through the relay.
	if err := m.fetching.Acquire(c.ctx(), 1); err != nil {
		t.Fatal(err)
	}
	stale := newGossipKey()
	err := errors.Join(m.takeKeys([][]byte{stale}, nil), m.relay.fetchKeys(c.ctx()))
	m.localMu.Lock()
	if err != nil || slices.Equal(m.local.GossipKeys[0], stale) {
		t.Errorf("the gossip keys were not replaced: %v", err)
	}
	m.localMu.Unlock()
	m.fetching.Release(1)

	// A journal counts only with a manager's signature.
	a.halt()
	err = m.relay.ask(c.ctx(), via, limit, func(context.Context, peerv1connect.PeerServiceClient) error { return nil })
	if err == nil || !strings.Contains(err.Error(), "does not relay") {
		t.Errorf("a relay without a manager: %v", err)
	}
	removal := &statev1.Batch{ClusterId: m.local.ClusterID, Previous: index, Index: index + 1, Deltas: []*statev1.Delta{{Index: index + 1, RemovedNetwork: created.Id}}}
	for i, message := range [][]byte{b.signedBy(b.id(), removal), b.signedBy(a.id(), removal), a.signedBy(a.id(), removal)} {
		j := &b.member.Load().journal
		j.forget()
		j.add(index, index+1, message)
		if err := m.relay.readJournal(c.ctx(), via); err != nil {
			t.Fatal(err)
		}
		if applied := c.Tables().Index() > index; applied != (i == 2) {
			t.Errorf("message %d: applied is %v", i, applied)
		}
	}
}

func TestJournal(t *testing.T) {
	var j journal
	const gap = 200
	for i := uint64(0); i < maxJournal+101; i++ {
		if i != gap && !j.add(i, i+1, fmt.Append(nil, i)) {
			t.Fatalf("batch %d is not new", i)
		}
	}
	if len(j.entries) != maxJournal || j.add(5, 6, nil) || j.add(150, 151, nil) {
		t.Errorf("%d entries, or an old batch counts as new", len(j.entries))
	}
	for _, c := range [][2]int{{5, 0}, {gap - 3, 3}, {gap, 0}, {gap + 1, 10}} {
		if got := j.since(uint64(c[0]), 10); len(got) != c[1] || len(got) > 0 && string(got[0]) != fmt.Sprint(c[0]) {
			t.Errorf("since %d: %q, want %d batches", c[0], got, c[1])
		}
	}
}
