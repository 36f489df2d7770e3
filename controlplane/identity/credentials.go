package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Key is a node's private key.
type Key struct{ private *ecdsa.PrivateKey }

// NewKey generates a node key.
func NewKey() (*Key, error) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate a key: %w", err)
	}
	return &Key{private: k}, nil
}

// CSR returns a certificate request (RFC 2986) in DER. It holds only the public key, because the issuing manager
// assigns the identity.
func (k *Key) CSR() ([]byte, error) {
	csr, err := x509.CreateCertificateRequest(rand.Reader, new(x509.CertificateRequest), k.private)
	if err != nil {
		return nil, fmt.Errorf("make a certificate request: %w", err)
	}
	return csr, nil
}

// Credentials holds a node's key, its certificate and the CA certificate. It is immutable; a renewal returns a new
// value.
type Credentials struct {
	id   Identity
	key  *Key
	leaf *x509.Certificate
	ca   *x509.Certificate   // issuer of leaf
	more []*x509.Certificate // other trusted CAs of the cluster, during a rotation
	pool *x509.CertPool      // holds ca and more
}

// NewCredentials combines a key, its certificate and the issuing CA's certificate. It accepts an expired certificate,
// which still tells the node its own identity.
func NewCredentials(key *Key, certDER, caDER []byte) (*Credentials, error) {
	c, err := newCredentials(key, certDER, caDER)
	if err != nil {
		return nil, fmt.Errorf("check the credentials of the node: %w", err)
	}
	return c, nil
}

func newCredentials(key *Key, certDER, caDER []byte) (*Credentials, error) {
	ca, cluster, err := parseAuthorityCertificate(caDER)
	if err != nil {
		return nil, err
	}
	if len(certDER) > maxDER {
		return nil, fmt.Errorf("the certificate has %d bytes, at most %d are read", len(certDER), maxDER)
	}
	leaf, err := x509.ParseCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("the certificate cannot be read: %w", err)
	}
	c := &Credentials{key: key, leaf: leaf, ca: ca, pool: x509.NewCertPool()}
	c.pool.AddCert(ca)
	// Verify at the start of the common validity period, so that expiry is ignored.
	c.id, err = verify(leaf, c.pool, cluster, x509.ExtKeyUsageAny, latest(leaf.NotBefore, ca.NotBefore))
	if err != nil {
		return nil, err
	}
	if key == nil || !key.private.PublicKey.Equal(leaf.PublicKey) {
		return nil, errors.New("key and certificate do not belong together")
	}
	return c, nil
}

// trust adds further CAs of the same cluster, as needed during a rotation.
func (c *Credentials) trust(more ...*x509.Certificate) error {
	for _, ca := range more {
		if ca.Equal(c.ca) || slices.ContainsFunc(c.more, ca.Equal) {
			continue
		}
		if ca.Subject.CommonName != c.id.ClusterID {
			return fmt.Errorf("it has the authority of cluster %q, and belongs to cluster %s", ca.Subject.CommonName, c.id.ClusterID)
		}
		c.more = append(c.more, ca)
		c.pool.AddCert(ca)
	}
	return nil
}

// Renewed returns credentials with a new certificate for the same key. The certificate must name the same node and
// cluster and come from a trusted CA. The role may differ.
func (c *Credentials) Renewed(certDER, caDER []byte) (*Credentials, error) {
	n, err := NewCredentials(c.key, certDER, caDER)
	if err != nil {
		return nil, err
	}
	switch {
	case !n.ca.Equal(c.ca) && !slices.ContainsFunc(c.more, n.ca.Equal):
		return nil, fmt.Errorf("renew the certificate of node %s: the new one is from another authority", c.id.NodeID)
	case n.id.NodeID != c.id.NodeID:
		return nil, fmt.Errorf("renew the certificate of node %s: the new one is for node %s", c.id.NodeID, n.id.NodeID)
	}
	return n, n.trust(append([]*x509.Certificate{c.ca}, c.more...)...)
}

// CSR returns a request for the next certificate of the same key, in DER.
func (c *Credentials) CSR() ([]byte, error) { return c.key.CSR() }

// NodeID returns the ID of the node.
func (c *Credentials) NodeID() string { return c.id.NodeID }

// ClusterID returns the ID of the cluster.
func (c *Credentials) ClusterID() string { return c.id.ClusterID }

// Role returns the role in the certificate.
func (c *Credentials) Role() statev1.Role { return c.id.Role }

// NotAfter returns when the certificate expires.
func (c *Credentials) NotAfter() time.Time { return c.leaf.NotAfter }

// InTime reports whether the certificate is valid at a time.
func (c *Credentials) InTime(now time.Time) bool { return inTime(c.leaf, now) }

// NotBefore returns the start of the certificate's validity period.
func (c *Credentials) NotBefore() time.Time { return c.leaf.NotBefore }

// RenewAt returns the renewal time, at 50 to 80 % of the certificate's lifetime. The exact point is derived from the
// certificate's hash. A restart therefore does not postpone it, and nodes that joined together renew at different
// times.
func (c *Credentials) RenewAt() time.Time {
	sum := sha256.Sum256(c.leaf.Raw)
	spread := float64(binary.BigEndian.Uint32(sum[:4])) / (1 << 32) // [0, 1)
	life := c.leaf.NotAfter.Sub(c.leaf.NotBefore)
	return c.leaf.NotBefore.Add(time.Duration(float64(life) * (0.5 + 0.3*spread)))
}

// PublicKey returns the public key of the node, PKIX in DER, as VerifySignature takes it.
func (c *Credentials) PublicKey() []byte { return slices.Clone(c.leaf.RawSubjectPublicKeyInfo) }

// CertificateDER returns the certificate of the node, X.509 in DER.
func (c *Credentials) CertificateDER() []byte { return slices.Clone(c.leaf.Raw) }

// AuthorityDER returns the certificate of the cluster's authority, X.509 in DER.
func (c *Credentials) AuthorityDER() []byte { return slices.Clone(c.ca.Raw) }

// certificate returns the TLS chain. It includes the CA certificate for joining hosts, which know only its digest.
func (c *Credentials) certificate() *tls.Certificate {
	return &tls.Certificate{Certificate: [][]byte{c.leaf.Raw, c.ca.Raw}, PrivateKey: c.key.private, Leaf: c.leaf}
}
