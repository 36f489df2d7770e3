package identity

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// A CA rotation has three steps: all nodes trust both CAs, all get certificates from the new CA, and the old CA is
// removed. NotBefore orders the CAs. It serves as a generation number, not as a real time.

var (
	// ErrOtherAuthority means that the peer claims the same cluster but uses a CA that this node does not trust. One of
	// the two has missed a CA rotation.
	ErrOtherAuthority = errors.New("it has another CA of this cluster")
	// ErrLaterAuthority is the ErrOtherAuthority of a node that has missed the rotation itself.
	ErrLaterAuthority = fmt.Errorf("%w, which has replaced that of this node", ErrOtherAuthority)
)

// NewSuccessor creates the CA that replaces a.
func (a *Authority) NewSuccessor() (*Authority, error) {
	return authorityFrom(a.cluster, a.cert.NotBefore.Add(time.Second)) // X.509 times have a resolution of one second
}

// Follow returns credentials that trust the CAs listed by a manager, in DER, with the issuing CA first. It adds newer
// CAs and drops only older, unlisted ones, so a lagging manager cannot undo a rotation. renew reports that the node
// needs a certificate from a newer CA. If nothing changes, next is c.
func (c *Credentials) Follow(authorities [][]byte) (next *Credentials, renew bool, err error) {
	var named []*x509.Certificate
	for _, der := range authorities {
		ca, cluster, err := parseAuthorityCertificate(der)
		if err == nil && cluster != c.id.ClusterID {
			err = fmt.Errorf("it belongs to cluster %s", cluster)
		}
		if err != nil {
			return nil, false, fmt.Errorf("follow the authorities of cluster %s: %w", c.id.ClusterID, err)
		}
		named = append(named, ca)
	}
	if len(named) == 0 { // older releases send no list
		return c, false, nil
	}
	newer := func(ca *x509.Certificate) bool { return ca.NotBefore.After(c.ca.NotBefore) }
	more := slices.DeleteFunc(slices.Clone(c.more), func(ca *x509.Certificate) bool {
		return !newer(ca) && slices.ContainsFunc(named, c.ca.Equal) && !slices.ContainsFunc(named, ca.Equal)
	})
	for _, ca := range named {
		if newer(ca) && !slices.ContainsFunc(more, ca.Equal) {
			more = append(more, ca)
		}
	}
	renew = newer(named[0])
	if slices.EqualFunc(more, c.more, (*x509.Certificate).Equal) {
		return c, renew, nil
	}
	next = &Credentials{id: c.id, key: c.key, leaf: c.leaf, ca: c.ca, pool: x509.NewCertPool()}
	next.pool.AddCert(c.ca)
	return next, renew, next.trust(more...)
}

// Rekeyed is like Renewed, but for a certificate with a new key.
func (c *Credentials) Rekeyed(key *Key, certDER, caDER []byte) (*Credentials, error) {
	with := *c
	with.key = key
	return with.Renewed(certDER, caDER)
}

// Issuer returns the digest of the authority that issued the certificate, as Authority.Digest does.
func (c *Credentials) Issuer() string { return digestOf(c.ca.Raw) }

// Trusts reports whether the issuer of a previously verified certificate is still trusted.
func (c *Credentials) Trusts(leaf *x509.Certificate) bool {
	of := func(ca *x509.Certificate) bool { return bytes.Equal(leaf.AuthorityKeyId, ca.SubjectKeyId) }
	return of(c.ca) || slices.ContainsFunc(c.more, of)
}

// validFrom returns the earliest time at which both a certificate and its issuer were valid.
func (c *Credentials) validFrom(leaf *x509.Certificate) time.Time {
	for _, ca := range append([]*x509.Certificate{c.ca}, c.more...) {
		if bytes.Equal(leaf.AuthorityKeyId, ca.SubjectKeyId) {
			return latest(leaf.NotBefore, ca.NotBefore)
		}
	}
	return leaf.NotBefore
}

// IssuedBy reports whether the CA with the given DER certificate signed leaf.
func IssuedBy(authorityDER []byte, leaf *x509.Certificate) bool {
	ca, _, err := parseAuthorityCertificate(authorityDER)
	return err == nil && leaf.CheckSignatureFrom(ca) == nil
}

// classifyAuthority returns ErrOtherAuthority if the peer's chain has an untrusted CA that names this cluster, and err
// otherwise. That claim is not authenticated.
func (c *Credentials) classifyAuthority(shown []*x509.Certificate, err error) error {
	if len(shown) != 2 || c.Trusts(shown[0]) {
		return err
	}
	ca, cluster, bad := parseAuthorityCertificate(shown[1].Raw)
	if bad != nil || cluster != c.id.ClusterID || shown[0].CheckSignatureFrom(ca) != nil {
		return err
	}
	if ca.NotBefore.Before(c.ca.NotBefore) {
		return ErrOtherAuthority
	}
	return ErrLaterAuthority
}

// Readmitted returns credentials with a certificate for the same key from a previously untrusted CA. The caller must
// have verified that CA against a token.
func (c *Credentials) Readmitted(certDER, caDER []byte) (*Credentials, error) {
	n, err := NewCredentials(c.key, certDER, caDER)
	if err == nil && n.id.ClusterID != c.id.ClusterID {
		err = fmt.Errorf("it is for cluster %s, and this node is in cluster %s: run `overlayctl leave --force` first",
			n.id.ClusterID, c.id.ClusterID)
	}
	if err == nil && n.id.NodeID != c.id.NodeID {
		err = fmt.Errorf("it is for node %s, and this is node %s", n.id.NodeID, c.id.NodeID)
	}
	return n, err
}

// Knows reports whether a token's CA is trusted.
func (c *Credentials) Knows(t Token) bool {
	of := func(ca *x509.Certificate) bool { return digestOf(ca.Raw) == t.Digest }
	return of(c.ca) || slices.ContainsFunc(c.more, of)
}
