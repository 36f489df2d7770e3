package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// A CA certificate is always valid. The clock of the host that creates it may be off by years, and an invalid CA would
// invalidate all node certificates. RFC 5280, section 4.1.2.5, defines the date that means no expiry.
var (
	always  = time.Unix(0, 0)
	forever = time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
)

const (
	nodeLife = 90 * 24 * time.Hour
	// backdate is how far a host's clock may lag behind the issuing manager's.
	backdate = time.Hour
	// maxDER limits untrusted DER input, in bytes. Real certificates and requests have about 500.
	maxDER       = 8 << 10
	organization = "overlayd"
)

// Authority is a cluster's certificate authority. It can issue certificates for any role, so only managers hold it.
type Authority struct {
	cert    *x509.Certificate
	cluster string
	key     *ecdsa.PrivateKey
}

// NewAuthority creates the CA of a new cluster. Its certificate names the cluster and is always valid, so the time
// argument is ignored.
func NewAuthority(clusterID string, _ time.Time) (*Authority, error) {
	return authorityFrom(clusterID, always)
}

// authorityFrom creates a CA that is valid from begin.
func authorityFrom(clusterID string, begin time.Time) (*Authority, error) {
	a, err := newAuthority(clusterID, begin)
	if err != nil {
		return nil, fmt.Errorf("create the cluster's certificate authority: %w", err)
	}
	return a, nil
}

func newAuthority(clusterID string, begin time.Time) (*Authority, error) {
	if err := checkID("cluster", clusterID); err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{organization}, CommonName: clusterID},
		NotBefore:             begin,
		NotAfter:              forever,
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true, // no intermediate CAs
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return ParseAuthority(certDER, keyDER)
}

// ParseAuthority parses the output of CertificateDER and KeyDER. It accepts an expired CA, but Issue then fails.
func ParseAuthority(certDER, keyDER []byte) (*Authority, error) {
	cert, cluster, err := parseAuthorityCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("read the authority of the cluster: %w", err)
	}
	key, err := parseKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("read the key of the authority of cluster %s: %w", cluster, err)
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, fmt.Errorf("read the authority of cluster %s: key and certificate do not belong together", cluster)
	}
	return &Authority{cert: cert, cluster: cluster, key: key}, nil
}

// CertificateDER returns the public CA certificate, X.509 in DER.
func (a *Authority) CertificateDER() []byte { return slices.Clone(a.cert.Raw) }

// KeyDER returns the private key, PKCS 8 in DER. The struct does not store these bytes, because fmt could print them
// when it bypasses Format.
func (a *Authority) KeyDER() []byte {
	der, _ := x509.MarshalPKCS8PrivateKey(a.key) // fails for unknown curves only
	return der
}

// ClusterID returns the ID of the cluster.
func (a *Authority) ClusterID() string { return a.cluster }

// Digest returns the SHA-256 of the CA certificate as 64 hexadecimal digits. Tokens use it to identify the CA.
func (a *Authority) Digest() string { return digestOf(a.cert.Raw) }

// Issue returns a certificate for the key in a CSR (RFC 2986) and ignores the CSR's other fields. The certificate is
// valid from one hour before now until 90 days after, within the CA's validity period.
func (a *Authority) Issue(csrDER []byte, nodeID string, role statev1.Role, now time.Time) (certDER []byte, err error) {
	certDER, err = a.issue(csrDER, Identity{ClusterID: a.cluster, NodeID: nodeID, Role: role}, now)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for node %.40q: %w", nodeID, err)
	}
	return certDER, nil
}

func (a *Authority) issue(csrDER []byte, id Identity, now time.Time) ([]byte, error) {
	if err := id.check(); err != nil {
		return nil, err
	}
	key, err := requestKey(csrDER)
	if err != nil {
		return nil, err
	}
	if now.Before(a.cert.NotBefore) || !now.Before(a.cert.NotAfter) {
		return nil, fmt.Errorf("the authority of cluster %s is valid from %s to %s, and this host's clock says %s: correct the clock",
			a.cluster, day(a.cert.NotBefore), day(a.cert.NotAfter), day(now))
	}
	uri, err := url.Parse(id.uri())
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{organization}, CommonName: id.NodeID},
		URIs:                  []*url.URL{uri},
		NotBefore:             latest(now.Add(-backdate), a.cert.NotBefore),
		NotAfter:              earliest(now.Add(nodeLife), a.cert.NotAfter),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	return x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
}

// RequestKey checks a certificate request (RFC 2986) as Issue does, and returns the public key in it, PKIX in DER.
func RequestKey(csrDER []byte) (publicKey []byte, err error) {
	key, err := requestKey(csrDER)
	if err != nil {
		return nil, err
	}
	return x509.MarshalPKIXPublicKey(key)
}

func requestKey(csrDER []byte) (*ecdsa.PublicKey, error) {
	if len(csrDER) > maxDER {
		return nil, fmt.Errorf("the certificate request has %d bytes, at most %d are read", len(csrDER), maxDER)
	}
	csr, err := x509.ParseCertificateRequest(csrDER)
	if err != nil {
		return nil, fmt.Errorf("the certificate request cannot be read: %w", err)
	}
	key, ok := csr.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, errors.New("the key of the certificate request is not ECDSA on P-256")
	}
	// The signature proves possession of the private key.
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("the certificate request is not signed by its own key: %w", err)
	}
	return key, nil
}

// parseAuthorityCertificate reads the certificate of an authority and returns the ID of its cluster.
func parseAuthorityCertificate(der []byte) (cert *x509.Certificate, cluster string, err error) {
	if len(der) > maxDER {
		return nil, "", fmt.Errorf("the certificate of the authority has %d bytes, at most %d are read", len(der), maxDER)
	}
	cert, err = x509.ParseCertificate(der)
	if err != nil {
		return nil, "", fmt.Errorf("the certificate of the authority cannot be read: %w", err)
	}
	key, ok := cert.PublicKey.(*ecdsa.PublicKey)
	switch {
	case !cert.BasicConstraintsValid || !cert.IsCA || cert.KeyUsage != x509.KeyUsageCertSign:
		return nil, "", errors.New("the certificate is not a CA certificate")
	case !ok || key.Curve != elliptic.P256():
		return nil, "", errors.New("the key of the authority is not ECDSA on P-256")
	}
	if err := cert.CheckSignatureFrom(cert); err != nil {
		return nil, "", fmt.Errorf("the certificate of the authority is not signed by its own key: %w", err)
	}
	if err := checkID("cluster", cert.Subject.CommonName); err != nil {
		return nil, "", fmt.Errorf("the certificate of the authority names no cluster: %w", err)
	}
	return cert, cert.Subject.CommonName, nil
}

// digestOf returns the digest that identifies a CA in tokens.
func digestOf(certDER []byte) string {
	sum := sha256.Sum256(certDER)
	return hex.EncodeToString(sum[:])
}

func earliest(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// day formats a time for error messages.
func day(t time.Time) string { return t.UTC().Format(time.RFC3339) }
