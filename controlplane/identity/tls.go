package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Expect specifies the required peer. The peer must always belong to this node's cluster.
type Expect struct {
	NodeID string       // "" = any node
	Role   statev1.Role // unspecified = any role
	// Overdue accepts a certificate outside its validity period, if the function set by Current.Vouch approves.
	Overdue bool
}

// Vouch reports whether publicKey, PKIX in DER, is registered for a node. A certificate may expire while its host is
// off, or be postdated by a wrong clock. Its key remains trustworthy.
type Vouch func(node Identity, publicKey []byte) bool

// ServerTLS returns a node's TLS server configuration. A client certificate is optional, because a joining host has
// none, but it must be valid if presented. Each protocol must use Peer to restrict anonymous clients.
func (c *Credentials) ServerTLS(alpn ...string) *tls.Config {
	return c.serverTLS(nil, alpn...)
}

func (c *Credentials) serverTLS(vouch Vouch, alpn ...string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             slices.Clone(alpn),
		Certificates:           []tls.Certificate{*c.certificate()},
		ClientAuth:             tls.RequestClientCert, // it is verified below
		ClientCAs:              c.pool,
		SessionTicketsDisabled: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) == 0 {
				return nil
			}
			return c.verifyPeer(cs, Expect{Overdue: true}, x509.ExtKeyUsageClientAuth, vouch)
		},
	}
}

// ClientTLS returns a TLS client configuration that accepts only the expected node. In TLS 1.3 the client finishes its
// handshake before the server verifies it, so a rejection appears on the first read.
func (c *Credentials) ClientTLS(expect Expect) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		// Always present the certificate, whichever CAs the server lists. A server of another cluster then rejects this
		// node instead of treating it as anonymous.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c.certificate(), nil },
		// Certificates have no hostnames. VerifyConnection checks everything else.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			return c.verifyPeer(cs, expect, x509.ExtKeyUsageServerAuth, nil)
		},
	}
}

// JoinTLS returns the TLS client configuration for a joining host. The handshake succeeds only with a manager certified
// by the token's CA, so no other party receives the secret.
func JoinTLS(t Token) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		// There is no root CA yet. The peer sends it, and VerifyConnection checks it against the token.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) != 2 {
				return fmt.Errorf("verify the cluster: the peer presents %d certificates, but a manager presents its own and "+
					"the authority's", len(cs.PeerCertificates))
			}
			leaf, ca := cs.PeerCertificates[0], cs.PeerCertificates[1]
			if err := t.VerifyCA(ca.Raw); err != nil {
				return err
			}
			pool := x509.NewCertPool()
			pool.AddCert(ca)
			id, err := verify(leaf, pool, ca.Subject.CommonName, x509.ExtKeyUsageServerAuth, time.Now())
			if err != nil {
				return fmt.Errorf("verify the manager: %w", err)
			}
			return expectRole(id, statev1.Role_ROLE_MANAGER)
		},
	}
}

// verifyPeer checks that the peer belongs to this cluster and matches expect. vouch may be nil.
func (c *Credentials) verifyPeer(cs tls.ConnectionState, expect Expect, usage x509.ExtKeyUsage, vouch Vouch) error {
	if len(cs.PeerCertificates) == 0 {
		return ErrNoCertificate
	}
	leaf := cs.PeerCertificates[0]
	id, err := verify(leaf, c.pool, c.id.ClusterID, usage, time.Now())
	if err != nil && expect.Overdue && vouch != nil && !inTime(leaf, time.Now()) {
		then, late := verify(leaf, c.pool, c.id.ClusterID, usage, c.validFrom(leaf))
		if late == nil && vouch(then, leaf.RawSubjectPublicKeyInfo) {
			id, err = then, nil
		}
	}
	if err != nil {
		return fmt.Errorf("verify the peer: %w", c.classifyAuthority(cs.PeerCertificates, err))
	}
	if expect.NodeID != "" && id.NodeID != expect.NodeID {
		return fmt.Errorf("verify the peer: it is %v, and node %s was expected: %w", id, expect.NodeID, ErrOtherNode)
	}
	if expect.Role != statev1.Role_ROLE_UNSPECIFIED {
		return expectRole(id, expect.Role)
	}
	return nil
}

func expectRole(id Identity, role statev1.Role) error {
	if id.Role != role {
		return otherRole(fmt.Sprintf("verify the peer: it is %v, and a %s was expected", id, roleName(role)))
	}
	return nil
}

// verify returns a certificate's identity, if a CA in the pool issued it directly and it is valid at now.
func verify(leaf *x509.Certificate, ca *x509.CertPool, cluster string, usage x509.ExtKeyUsage, now time.Time) (Identity, error) {
	_, err := leaf.Verify(x509.VerifyOptions{Roots: ca, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now})
	if err != nil {
		return Identity{}, explain(err)
	}
	if leaf.IsCA {
		return Identity{}, errors.New("the certificate belongs to an authority, not to a node")
	}
	id, err := identityOf(leaf)
	if err != nil {
		return Identity{}, err
	}
	if id.ClusterID != cluster {
		return Identity{}, fmt.Errorf("it is %v, and this is cluster %s", id, cluster)
	}
	return id, nil
}

// inTime reports whether a certificate is valid at a time.
func inTime(c *x509.Certificate, now time.Time) bool {
	return !now.Before(c.NotBefore) && !now.After(c.NotAfter)
}

// Overdue reports whether the peer's certificate is outside its validity period. A handshake accepts such a certificate
// only through Current.Vouch.
func Overdue(cs tls.ConnectionState) bool {
	return len(cs.PeerCertificates) > 0 && !inTime(cs.PeerCertificates[0], time.Now())
}

// explain adds advice for the operator to a verification error.
func explain(err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("%w; compare the clocks of both hosts: a node renews an expired certificate as soon as a manager answers it", err)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w; its node belongs to another cluster", err)
	}
	return err
}
