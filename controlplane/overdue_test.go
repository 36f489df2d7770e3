package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// overdue gives a stopped host a certificate that becomes valid in two months, as if the manager's clock were ahead.
// Other nodes treat it like an expired one.
func (h *host) overdue(secrets *statev1.Secrets) *identity.Credentials {
	h.t.Helper()
	old, err := identity.Load(h.cfg.identityDir())
	if err != nil {
		h.t.Fatal(err)
	}
	authority, err := identity.ParseAuthority(secrets.CaCertificate, secrets.CaKey)
	if err != nil {
		h.t.Fatal(err)
	}
	csr, err := old.CSR()
	if err != nil {
		h.t.Fatal(err)
	}
	cert, err := authority.Issue(csr, old.NodeID(), old.Role(), time.Now().AddDate(0, 2, 0))
	if err != nil {
		h.t.Fatal(err)
	}
	creds, err := old.Renewed(cert, secrets.CaCertificate)
	if err != nil {
		h.t.Fatal(err)
	}
	if err := creds.Save(h.cfg.identityDir()); err != nil {
		h.t.Fatal(err)
	}
	return creds
}

func (h *host) renewed() {
	h.t.Helper()
	h.until("a certificate that is valid", func() error {
		if !h.member.Load().creds.Load().InTime(time.Now()) {
			return errors.New("it is not")
		}
		return nil
	})
}

// Managers whose certificates are all overdue elect a leader and renew them; so does a worker. All of them follow changes again.
func TestOverdueCertificates(t *testing.T) {
	for name, managers := range map[string]int{"one manager": 1, "three managers": 3} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				a := s.host()
				tokens := a.init("a")
				all := []*host{a}
				for i := range 3 {
					h, token := s.host(), tokens.Worker
					if len(all) < managers {
						token = tokens.Manager
					}
					if len(all) <= managers {
						h.join(string(rune('b'+i)), token, a)
						all = append(all, h)
					}
				}
				a.voters(all[:managers]...)
				secrets := a.raft().Store.Secrets()
				for _, h := range all {
					h.until("the copy of the state", func() error { return h.Fresh(h.ctx()) })
				}
				for _, h := range all {
					h.halt()
				}
				for _, h := range all {
					h.overdue(secrets)
					h.open()
					if len(h.Problems()) == 0 {
						t.Error("nobody is told of an overdue certificate")
					}
					h.run()
				}
				for _, h := range all {
					h.renewed()
				}
				index := a.propose(network("blue", 1)).Index
				for _, h := range all {
					if err := h.follow().until(h.ctx(), index); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

// An overdue certificate permits only its renewal, and nothing after its node is removed.
func TestOverdueIsNoMembership(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		id := b.id()
		b.halt()
		creds := b.overdue(a.raft().Store.Secrets())
		csr, err := creds.CSR()
		if err != nil {
			t.Fatal(err)
		}
		caller := identity.NewCurrent(creds)
		ask := func(f peer.Func) error {
			return peer.Dialed(a.control(), 0, func(ctx context.Context) (*tls.Conn, error) {
				return s.control.Connect(ctx, a.control(), caller.ClientTLS(identity.Expect{}), peer.ProtocolAPI)
			})(a.ctx(), f)
		}
		keys := func(ctx context.Context, p peer.Conn) error {
			_, err := p.GetKeys(ctx, &peerv1.GetKeysRequest{})
			return err
		}
		renew := func(ctx context.Context, p peer.Conn) error {
			_, err := p.Renew(ctx, &peerv1.RenewRequest{CertificateRequest: csr})
			return err
		}
		if err := ask(keys); connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("the keys of the gossip: %v", err)
		}
		if err := ask(renew); err != nil {
			t.Errorf("a new certificate: %v", err)
		}
		a.propose(remove(id, true))
		if err := ask(renew); err == nil {
			t.Error("a node that was removed gets a certificate")
		}
	})
}
