package controlplane

import (
	"context"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
)

const (
	// keysEvery is how often a node fetches the gossip keys.
	keysEvery = 20 * time.Second
	// keyAge is how long one key encrypts the gossip.
	keyAge = 12 * time.Hour
	// keyStep is the time between two steps of a rotation if some nodes do not answer. By then every node has fetched
	// the keys several times.
	keyStep = 5 * time.Minute
	// keyRest is the least time between two steps. A node hands new keys to its path probes within 5 s.
	keyRest = 10 * time.Second
	// clockEvery is how often a node checks whether its certificate is valid and when to renew it. A timer for that
	// moment would stop while the host is suspended, and would not follow a clock that is set.
	clockEvery = 10 * time.Second
	// renewPause is the wait after a failed renewal, and overduePause that of a node whose certificate is not valid
	// now. It is also the least time between two renewals.
	renewPause   = time.Minute
	overduePause = 2 * time.Second
)

func newGossipKey() []byte {
	key := make([]byte, secretLen)
	_, _ = rand.Read(key) // never fails
	return key
}

// keysLoop keeps the gossip keys and the addresses of the managers up to date.
func (m *member) keysLoop(ctx context.Context) error {
	for {
		if err := m.fetchKeys(ctx); err != nil && ctx.Err() == nil {
			m.log.Debug("cannot fetch new gossip keys", "error", err)
		}
		select {
		case <-time.After(jitter(keysEvery)):
		case <-m.keysAt:
		case <-ctx.Done():
			return nil
		}
	}
}

func (m *member) fetchKeys(ctx context.Context) error {
	if err := m.fetching.Acquire(ctx, 1); err != nil {
		return err
	}
	defer m.fetching.Release(1)
	var res *peerv1.GetKeysResponse
	if s := m.working(); s != nil {
		secrets := s.store.Secrets()
		if secrets == nil {
			return nil // Raft has not read its log yet
		}
		res = s.keys(secrets)
	} else {
		if err := m.askManagers(ctx, callTimeout, func(ctx context.Context, p peerv1connect.PeerServiceClient) (err error) {
			res, err = p.GetKeys(ctx, &peerv1.GetKeysRequest{Index: m.secretsAt.Load()})
			return err
		}); err != nil {
			if isTransient(err) && m.seat.Load() == nil {
				err = errors.Join(err, m.relay.fetchKeys(ctx))
			}
			return err
		}
	}
	if len(res.GossipKeys) == 0 {
		return errors.New("the manager has no keys")
	}
	if err := m.takeKeys(res.GossipKeys, managersFromWire(res.Managers)); err != nil {
		return err
	}
	if err := m.followAuthorities(ctx, res.Authorities); err != nil {
		return err
	}
	m.secretsAt.Store(res.Index)
	return nil
}

// takeKeys starts to use the gossip keys, and saves them and the managers.
func (m *member) takeKeys(keys [][]byte, managers []manager) error {
	m.localMu.Lock()
	defer m.localMu.Unlock()
	next := *m.local
	newKeys := !slices.EqualFunc(keys, m.local.GossipKeys, slices.Equal)
	if !newKeys && slices.Equal(managers, m.local.Managers) {
		return nil
	}
	if newKeys {
		if g := m.gossip.Load(); g != nil {
			if err := g.SetKeys(keys); err != nil {
				return fmt.Errorf("use the new keys of the gossip: %w", err)
			}
		}
	}
	next.GossipKeys, next.Managers = keys, managers
	if err := next.save(m.node.cfg.localFile()); err != nil {
		return fmt.Errorf("save the gossip keys: %w", err) // and try again
	}
	m.local.GossipKeys, m.local.Managers = keys, managers
	return nil
}

// rotation is since when the leader has seen the present gossip keys. It matters only while the cluster uses the
// rules of the first release, whose state has no such time. A new leader starts from zero, so a key may live longer.
type rotation struct {
	index uint64 // of the secrets when this leader first saw the step
	since time.Time
}

// rotateKeys replaces the gossip key regularly, and after a node that knows it was removed. It works in steps, so
// that every node can always read every other: all nodes learn the new key, then all use it, then the old key goes. A
// step follows when all nodes have finished the one before, or after keyStep. A node that was away gets the keys when
// it is back.
func (s *seat) rotateKeys(ctx context.Context) error {
	secrets := s.store.Secrets()
	if secrets == nil || len(secrets.GossipKeys) == 0 {
		return nil
	}
	if s.rotation.since.IsZero() || s.rotation.index != secrets.Index {
		s.rotation = rotation{index: secrets.Index, since: time.Now()}
	}
	age, before := time.Since(s.rotation.since), s.lastKeys
	if r := secrets.GossipRotation; r != nil {
		age, before = max(age, time.Since(r.Since.AsTime())), nil
		switch {
		case r.Next:
			before = secrets.GossipKeys[:1]
		case r.Exposed && len(secrets.GossipKeys) == 1:
			age = max(age, keyAge)
		}
	}
	if rest := s.member.node.cfg.rest; len(secrets.GossipKeys) > 1 && age < keyStep && s.allFollow(ctx, secrets) {
		if age < rest {
			time.AfterFunc(rest-age, func() { poke(s.nodes) })
			return nil
		}
		age = keyStep
	}
	next := nextKeys(secrets.GossipKeys, before, age)
	if next == nil {
		return nil
	}
	change := &statev1.Secrets{GossipKeys: next}
	if s.store.Rules() >= successionRules {
		change.GossipRotation = &statev1.GossipRotation{Since: timestamppb.Now(), Next: len(next) > len(secrets.GossipKeys)}
	}
	_, err := s.propose(ctx, &statev1.Command{Kind: &statev1.Command_SetSecrets{SetSecrets: &statev1.SetSecrets{Secrets: change}}})
	if err == nil {
		s.lastKeys = secrets.GossipKeys
		if len(next) == 1 {
			s.followers(ctx) // nobody waits for them after the last step
		}
	}
	return err
}

// nextKeys returns the keys of the next step, or nil if none is due. before are the keys of the previous step if this
// manager took it. With two keys they show whether the second one is new. If before is nil, nextKeys takes the second
// key for the old one and drops it.
func nextKeys(keys, before [][]byte, age time.Duration) [][]byte {
	switch {
	case len(keys) == 1 && age >= keyAge:
		return [][]byte{keys[0], newGossipKey()}
	case len(keys) == 2 && age >= keyStep && len(before) == 1 && slices.Equal(before[0], keys[0]):
		return [][]byte{keys[1], keys[0]}
	case len(keys) >= 2 && age >= keyStep:
		return keys[:1]
	}
	return nil
}

// renewLoop renews the certificate in the second half of its life, and at once if it is not valid now: this host may
// have been off for long, or a clock may have been wrong.
func (m *member) renewLoop(ctx context.Context) error {
	failed := ""
	for {
		creds := m.creds.Load()
		overdue := !creds.InTime(time.Now())
		wait := min(time.Until(creds.RenewAt()), clockEvery)
		if overdue || wait <= 0 {
			err := m.renew(ctx, false)
			switch {
			case ctx.Err() != nil:
				return nil
			case err == nil:
				failed = ""
				if overdue { // no manager has accepted its requests until now
					poke(m.behind)
					poke(m.keysAt)
				}
			case err.Error() != failed:
				failed = err.Error()
				m.log.Warn("cannot renew the certificate of this node yet", "valid from", creds.NotBefore(), "until", creds.NotAfter(), "error", err)
			}
			if wait = renewPause; overdue || err == nil {
				wait = overduePause
			}
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil
		}
	}
}

// renew gets a new certificate for this node's present role. With rekey it is for a new key.
func (m *member) renew(ctx context.Context, rekey bool) error {
	if err := m.renewing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer m.renewing.Release(1)
	old := m.creds.Load()
	request, renewed := old.CSR, old.Renewed
	if rekey {
		key, err := identity.NewKey()
		if err != nil {
			return err
		}
		request = key.CSR
		renewed = func(cert, ca []byte) (*identity.Credentials, error) { return old.Rekeyed(key, cert, ca) }
	}
	csr, err := request()
	if err != nil {
		return err
	}
	var creds *identity.Credentials
	take := func(cert, ca []byte) error {
		if creds, err = renewed(cert, ca); err != nil {
			return err
		}
		if now := time.Now(); !creds.InTime(now) {
			return unavailable(fmt.Errorf("the new certificate is valid from %v to %v, and the clock of this host says %v: set the clocks of this host and of the manager", creds.NotBefore(), creds.NotAfter(), now.UTC().Truncate(time.Second)))
		}
		return nil
	}
	if s := m.working(); s != nil && s.store.Secrets() != nil {
		cert, ca, err := s.renew(m.local.NodeID, old.PublicKey(), csr)
		if err != nil {
			return err
		}
		if err := take(cert, ca); err != nil {
			return err
		}
	} else if err := m.askManagers(ctx, callTimeout, func(ctx context.Context, p peerv1connect.PeerServiceClient) error {
		res, err := p.Renew(ctx, &peerv1.RenewRequest{CertificateRequest: csr})
		if err != nil {
			return err
		}
		return take(res.Certificate, res.CaCertificate)
	}); err != nil {
		return err
	}
	if rekey { // the old key must become worthless, and the new one must not get lost
		if err := creds.Save(m.node.cfg.identityDir()); err != nil {
			return err
		}
	}
	m.creds.Store(creds)
	m.peers.close() // new requests show the new certificate
	m.log.Info("renewed the certificate of this node", "role", roleName(creds.Role()), "expires", creds.NotAfter())
	if err := creds.Save(m.node.cfg.identityDir()); err != nil {
		// It is valid until the daemon ends, which gets another one when it starts again.
		m.log.Warn("cannot save the renewed certificate", "error", err)
	}
	return nil
}

// Tokens returns the tokens with which hosts join. Only managers have them.
func (n *Node) Tokens(ctx context.Context) (Tokens, error) {
	m, err := n.current()
	if err != nil {
		return Tokens{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var secrets *statev1.Secrets
	if err := retry(ctx, func() error {
		s, err := n.managing()
		if err == nil {
			secrets, err = m.secretsNow(ctx, s)
		}
		return err
	}); err != nil {
		return Tokens{}, err
	}
	return tokensOf(secrets)
}

// secretsNow returns the secrets with every change that was acknowledged before the call. The index of the state does
// not show that: it counts public changes only.
func (m *member) secretsNow(ctx context.Context, s *seat) (*statev1.Secrets, error) {
	index, err := m.secretsIndex(ctx, s)
	for err == nil {
		if secrets := s.store.Secrets(); secrets != nil && secrets.Index >= index {
			return secrets, nil
		}
		select {
		case <-time.After(2 * time.Millisecond):
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return nil, unavailable(err)
}

// secretsIndex returns the leader's index of the last change of the secrets.
func (m *member) secretsIndex(ctx context.Context, s *seat) (index uint64, err error) {
	err = s.raft.Read(ctx, func() { index = s.store.Secrets().GetIndex() })
	leader, elsewhere := m.otherLeader(err)
	if !elsewhere {
		return index, err
	}
	if leader.ID == "" {
		return 0, errNoLeader
	}
	// Do not wait long for a leader that hangs: there may be a new one.
	ctx, cancel := context.WithTimeout(ctx, carryOnTime)
	defer cancel()
	var a secretsAnswer
	err = ask(ctx, m.peers.http(leader), "https://"+leader.Address+secretsPath, &a)
	return a.Index, err
}

// secretsPath is where a manager asks the leader for the index of the secrets.
const secretsPath = "/overlayd/secrets-index"

type secretsAnswer struct {
	Index uint64 `json:"index"`
}

// serveSecretsIndex returns the index of the last change of the secrets to another manager, if this one leads.
func (m *member) serveSecretsIndex(w http.ResponseWriter, r *http.Request) {
	peer, err := identity.Peer(*r.TLS)
	if err == nil {
		err = m.admit(peer, statev1.Role_ROLE_MANAGER)
	}
	if err == nil {
		err = inForce(*r.TLS)
	}
	if err == nil && peer.Role != statev1.Role_ROLE_MANAGER {
		err = fmt.Errorf("node %s came as a %s", peer.NodeID, roleName(peer.Role))
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	s := m.seat.Load()
	if s == nil {
		http.Error(w, "this node is no manager", http.StatusServiceUnavailable)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	var a secretsAnswer
	if err := s.raft.Read(ctx, func() { a.Index = s.store.Secrets().GetIndex() }); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	answer(w, a)
}

// RotateToken replaces the token for a role. Hosts can no longer join with the old one. Nodes that did so stay.
func (n *Node) RotateToken(ctx context.Context, role statev1.Role) (Tokens, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	s, err := n.managingSoon(ctx)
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
		return Tokens{}, Refusal{Kind: statev1.Error_KIND_INVALID, Field: "options.role", Message: "choose worker or manager"}
	}
	if _, err := n.Propose(ctx, &statev1.Command{Kind: &statev1.Command_SetSecrets{SetSecrets: &statev1.SetSecrets{Secrets: secrets}}}); err != nil {
		return Tokens{}, err
	}
	// This manager may get the change a moment later.
	all := s.store.Secrets()
	if all != nil && secrets.WorkerToken != nil {
		all.WorkerToken = secrets.WorkerToken
	} else if all != nil {
		all.ManagerToken = secrets.ManagerToken
	}
	return tokensOf(all)
}

func tokensOf(s *statev1.Secrets) (Tokens, error) {
	if s == nil {
		return Tokens{}, errors.New("this manager has no state yet")
	}
	authority, err := identity.ParseAuthority(s.CaCertificate, s.CaKey)
	if err != nil {
		return Tokens{}, err
	}
	digest := authority.Digest()
	return Tokens{
		Worker:  identity.FormatToken(digest, s.WorkerToken),
		Manager: identity.FormatToken(digest, s.ManagerToken),
	}, nil
}

// probeInfo separates the keys of path probes from other keys that are derived from the same secrets.
const probeInfo = "overlayd path probe 1"

// ProbeKeys returns the keys, 32 bytes each, that seal path probes between members. There is one for each gossip key,
// in the same order, so all nodes can open what the first one seals while keys are rotated. A probe key does not open
// the gossip. ProbeKeys returns none outside a cluster.
func (n *Node) ProbeKeys() ([][]byte, error) {
	m := n.member.Load()
	if m == nil {
		return nil, nil
	}
	m.localMu.Lock()
	secrets := m.local.GossipKeys
	m.localMu.Unlock()
	out := make([][]byte, 0, len(secrets))
	for _, secret := range secrets {
		key, err := hkdf.Key(sha256.New, secret, nil, probeInfo, sha256.Size)
		if err != nil {
			return nil, fmt.Errorf("derive a key for path probes: %w", err)
		}
		out = append(out, key)
	}
	return out, nil
}
