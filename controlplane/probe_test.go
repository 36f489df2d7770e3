package controlplane

import (
	"bytes"
	"encoding/hex"
	"testing"

	"github.com/overlayd/overlayd/controlplane/internal/manager"
)

// Probe keys are derived from the secrets with HKDF (RFC 5869), in the same order.
func TestProbeKeys(t *testing.T) {
	n := &Node{}
	if keys, err := n.ProbeKeys(); len(keys) != 0 || err != nil {
		t.Errorf("outside of a cluster: %d keys, %v", len(keys), err)
	}
	one, two := bytes.Repeat([]byte{1}, manager.KeyLen), bytes.Repeat([]byte{2}, manager.KeyLen)
	m := &member{file: &localFile{local: local{GossipKeys: [][]byte{one, two}}}}
	n.member.Store(m)
	keys, err := n.ProbeKeys()
	if err != nil || len(keys) != 2 {
		t.Fatalf("%d keys, %v", len(keys), err)
	}
	// Computed by an independent implementation on plain HMAC.
	if got := hex.EncodeToString(keys[0]); got != "b3b3f67d3c06f4c38075e86bf92c445ec57fff5cad42bae22b04f7e144187918" {
		t.Errorf("the first is %s", got)
	}
	m.file.local.GossipKeys = [][]byte{two, one}
	turned, err := n.ProbeKeys()
	if err != nil || !bytes.Equal(turned[0], keys[1]) || !bytes.Equal(turned[1], keys[0]) {
		t.Errorf("the order is not that of the secrets: %v", err)
	}
	if bytes.Equal(keys[0], one) || bytes.Equal(keys[0], keys[1]) {
		t.Error("a key is its secret, or that of another")
	}
}
