package controlplane

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// Each key for encrypted networks protects one direction. The receiver issues the key to the sender and installs it
// before it responds. Simultaneous requests therefore do not conflict, no manager is involved, and the sender never
// uses a key that the receiver lacks. Only a node itself can issue its keys, because the caller verifies its
// certificate.

// SealOpener installs a receive key for datagrams from a node. askBack tells this node to request a key for the other
// direction.
type SealOpener func(node string, k seal.Key, askBack bool) error

// OpenSealed registers the function that installs the keys which this node issues. Key requests fail until it is
// called. An error from f is returned to the requesting node.
func (n *Node) OpenSealed(f SealOpener) { register(&n.handlers, f) }

// SealKey requests a key for encrypting traffic to the node with the given ID. askBack makes that node request a key
// for the other direction.
func (n *Node) SealKey(ctx context.Context, node string, askBack bool) (seal.Key, error) {
	if n.CrossesNAT(node) { // only a hub has measured the other node's line, and each attempt that is cut short loads that line in vain
		ctx = wire.WithAllowance(ctx, slowestAllowance)
	}
	return n.fetchSealKey(node, askBack, func(c *peer.Client, to *statev1.Node, req *sealRequest) (*sealResponse, error) {
		return peer.Ask(ctx, c.Node(to, peer.CallTimeout), peer.Conn.GetSealKey, req)
	})
}

type (
	sealRequest  = peerv1.GetSealKeyRequest
	sealResponse = peerv1.GetSealKeyResponse
	// sealTransport takes a request to a node. It must verify that node's certificate.
	sealTransport func(c *peer.Client, to *statev1.Node, req *sealRequest) (*sealResponse, error)
)

func (n *Node) fetchSealKey(node string, askBack bool, ask sealTransport) (seal.Key, error) {
	m, err := n.current()
	if err != nil {
		return seal.Key{}, err
	}
	other := m.peers.Newest().Node(node)
	if other == nil || node == m.self.ID {
		return seal.Key{}, fmt.Errorf("node %s is not another member of the cluster", node)
	}
	if c := m.creds.Load(); !c.InTime(time.Now()) {
		return seal.Key{}, fmt.Errorf("the certificate of this node is valid from %v to %v, and other nodes give no keys to it now: "+
			"this node renews it as soon as a manager answers; compare the clocks", c.NotBefore(), c.NotAfter())
	}
	random := newSealRandom()
	res, err := ask(m.peers, other, &sealRequest{Random: random, AskBack: askBack})
	if connect.CodeOf(err) == connect.CodeUnimplemented {
		return seal.Key{}, errors.New("it runs a release that does not know encrypted networks: upgrade overlayd there to 0.2.0 or later")
	}
	if err != nil {
		return seal.Key{}, err
	}
	if res.Index == 0 {
		return seal.Key{}, errors.New("its response has no key index")
	}
	return seal.Derive(res.Index, random, res.Random, sealName(m.self, m.self.ID), sealName(m.self, node))
}

// sealName returns the name that identifies a node in key derivation.
func sealName(self peer.Self, node string) string { return self.ClusterID + "/" + node }

func newSealRandom() []byte {
	b := make([]byte, seal.RandomLen)
	_, _ = rand.Read(b) // never fails
	return b
}

// newSealIndex returns a key index. It is random so that an attacker cannot guess it.
func newSealIndex() uint32 {
	for {
		var b [4]byte
		_, _ = rand.Read(b[:]) // never fails
		if i := binary.NativeEndian.Uint32(b[:]); i != 0 {
			return i
		}
	}
}

func (s services) GetSealKey(ctx context.Context, req *peerv1.GetSealKeyRequest) (*peerv1.GetSealKeyResponse, error) {
	return issueSealKey(s.handlers, s.peers.Self, peer.CallerOf(ctx).NodeID, req)
}

// issueSealKey installs a key for an authenticated member.
func issueSealKey(handlers *registry, self peer.Self, from string, req *sealRequest) (*sealResponse, error) {
	open, err := handler[SealOpener](handlers, connect.CodeUnavailable, "this node does not forward for the cluster yet")
	if err != nil {
		return nil, err
	}
	if len(req.Random) != seal.RandomLen {
		return nil, peer.Errorf(connect.CodeInvalidArgument, "random: it has %d bytes: give %d", len(req.Random), seal.RandomLen)
	}
	random := newSealRandom()
	k, err := seal.Derive(newSealIndex(), req.Random, random, sealName(self, from), sealName(self, self.ID))
	if err != nil {
		return nil, err
	}
	if err := open(from, k, req.AskBack); err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	return &peerv1.GetSealKeyResponse{Index: k.Index, Random: random}, nil
}
