package identity

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"sync/atomic"
)

// Current holds the credentials that are in use. Its TLS configurations look them up at each handshake, so that a
// renewed certificate needs no new listener. The zero value holds none.
type Current struct {
	now   atomic.Pointer[Credentials]
	vouch atomic.Pointer[Vouch]
}

// NewCurrent returns a holder of c, which may be nil.
func NewCurrent(c *Credentials) *Current {
	h := new(Current)
	h.Store(c)
	return h
}

// Load returns the credentials in use, nil if there are none.
func (c *Current) Load() *Credentials { return c.now.Load() }

// Store replaces the credentials, which may be nil. Established connections are unaffected.
func (c *Current) Store(creds *Credentials) { c.now.Store(creds) }

// Vouch sets the function that may accept a certificate outside its validity period. It applies to clients, and to
// servers dialled with Expect.Overdue. Without it, such certificates are rejected. Each protocol must use Overdue to
// restrict these clients.
func (c *Current) Vouch(f Vouch) { c.vouch.Store(&f) }

func (c *Current) voucher() Vouch {
	if f := c.vouch.Load(); f != nil {
		return *f
	}
	return nil
}

// ServerTLS is like Credentials.ServerTLS, but loads the current credentials for each handshake. Without credentials,
// handshakes fail with ErrNone.
func (c *Current) ServerTLS(alpn ...string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             slices.Clone(alpn),
		SessionTicketsDisabled: true,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			now := c.Load()
			if now == nil {
				return nil, ErrNone
			}
			return now.serverTLS(c.voucher(), alpn...), nil
		},
	}
}

// ClientTLS is like Credentials.ClientTLS, but loads the current credentials for each handshake. Without credentials,
// handshakes fail with ErrNone.
func (c *Current) ClientTLS(expect Expect) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // as in Credentials.ClientTLS
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			now := c.Load()
			if now == nil {
				return nil, ErrNone
			}
			return now.certificate(), nil
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			now := c.Load()
			if now == nil {
				return ErrNone
			}
			return now.verifyPeer(cs, expect, x509.ExtKeyUsageServerAuth, c.voucher())
		},
	}
}
