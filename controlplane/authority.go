package controlplane

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// Steps of a CA rotation.
const (
	StepTrust = manager.StepTrust // nodes start to trust the new CA
	StepRenew = manager.StepRenew // nodes get certificates from the new CA
)

// Authority is this node's view of the cluster's certificate authority (CA).
type Authority struct {
	Digest          string   // digest of the issuing CA's certificate, as in tokens
	Step            string   // "" = no rotation in progress
	Waiting         []string // names of the nodes that have not completed the step; set on managers only
	SkipUnreachable bool     // the rotation does not wait for unreachable nodes
}

// freshSecrets returns this manager's Raft server and the newest secrets. It waits for a server that is just starting,
// and for a leader.
func (n *Node) freshSecrets(ctx context.Context) (s *manager.Server, secrets *statev1.Secrets, err error) {
	if _, err := n.current(); err != nil {
		return nil, nil, err
	}
	secrets, err = peer.Retry(ctx, func() (_ *statev1.Secrets, err error) {
		s, err = n.server()
		if err != nil {
			return nil, err
		}
		return s.FreshSecrets(ctx)
	})
	return s, secrets, err
}

// RotateAuthority starts a CA rotation and returns immediately. Authority reports the progress. With skipUnreachable
// the rotation does not wait for unreachable nodes. That option can also be set on a rotation in progress.
func (n *Node) RotateAuthority(ctx context.Context, skipUnreachable bool) error {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	s, secrets, err := n.freshSecrets(ctx)
	if err != nil {
		return err
	}
	next := secrets.Succession
	switch {
	case next == nil:
		old, err := identity.ParseAuthority(secrets.CaCertificate, secrets.CaKey)
		if err != nil {
			return err
		}
		a, err := old.NewSuccessor()
		if err != nil {
			return err
		}
		next = &statev1.Succession{Certificate: a.CertificateDER(), Key: a.KeyDER(), SkipUnreachable: skipUnreachable}
	case !skipUnreachable || next.SkipUnreachable:
		return peer.Refusef("the authority is being replaced already: `overlayctl cluster status` shows the progress")
	default:
		next.SkipUnreachable = true
	}
	if _, err := n.Propose(ctx, manager.SetSecrets(&statev1.Secrets{Succession: next})); err != nil {
		return err
	}
	_, err = s.FreshSecrets(ctx) // so that the next call of Authority reports it
	return err
}

// Authority reports the progress of a CA rotation. During a rotation, a manager queries all nodes.
func (n *Node) Authority(ctx context.Context) (Authority, error) {
	m, err := n.current()
	if err != nil {
		return Authority{}, err
	}
	out := Authority{Digest: m.creds.Load().Issuer()}
	if s := m.manager.Working(); s != nil {
		secrets := s.Store.Secrets()
		out.Step = manager.Step(secrets)
		if out.Step != "" {
			out.Waiting, out.SkipUnreachable = s.Waiting(ctx, secrets, false), secrets.Succession.SkipUnreachable
		}
	}
	return out, nil
}

// Tokens returns the join tokens. It works only on a manager.
func (n *Node) Tokens(ctx context.Context) (Tokens, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	_, secrets, err := n.freshSecrets(ctx)
	if err != nil {
		return Tokens{}, err
	}
	return tokensOf(secrets)
}

// RotateToken replaces the join token for a role. The old token stops working. Nodes that joined with it remain
// members.
func (n *Node) RotateToken(ctx context.Context, role statev1.Role) (Tokens, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	s, err := peer.Retry(ctx, n.server)
	if err != nil {
		return Tokens{}, err
	}
	secrets := &statev1.Secrets{}
	switch role {
	case statev1.Role_ROLE_WORKER:
		secrets.WorkerToken = identity.NewSecret()
	case statev1.Role_ROLE_MANAGER:
		secrets.ManagerToken = identity.NewSecret()
	default:
		return Tokens{}, invalid("options.role", "choose worker or manager")
	}
	if _, err := n.Propose(ctx, manager.SetSecrets(secrets)); err != nil {
		return Tokens{}, err
	}
	// This manager may get the change a moment later.
	all := s.Store.Secrets()
	if all == nil {
		return Tokens{}, errors.New("this manager has no state yet")
	}
	if secrets.WorkerToken != nil {
		all.WorkerToken = secrets.WorkerToken
	} else {
		all.ManagerToken = secrets.ManagerToken
	}
	return tokensOf(all)
}

func tokensOf(s *statev1.Secrets) (Tokens, error) {
	authority, err := identity.ParseAuthority(s.CaCertificate, s.CaKey)
	if err != nil {
		return Tokens{}, err
	}
	digest := authority.Digest()
	return Tokens{Worker: identity.FormatToken(digest, s.WorkerToken), Manager: identity.FormatToken(digest, s.ManagerToken)}, nil
}

// probeInfo separates the keys of path probes from other keys that are derived from the same secrets.
const probeInfo = "overlayd path probe 1"

// ProbeKeys returns the keys, 32 bytes each, that authenticate path probes between members. There is one for each
// gossip key, in the same order, so all nodes accept the first one while keys are rotated. A probe key does not decrypt
// the gossip. ProbeKeys returns none outside a cluster.
func (n *Node) ProbeKeys() (keys [][]byte, _ error) {
	m := n.member.Load()
	if m == nil {
		return nil, nil
	}
	for _, secret := range m.file.get().GossipKeys {
		key, err := hkdf.Key(sha256.New, secret, nil, probeInfo, sha256.Size)
		if err != nil {
			return nil, fmt.Errorf("derive a key for path probes: %w", err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}
