package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"
)

// Config configures a Listener.
type Config struct {
	// Address is the listen address. A zero IP or :: means all addresses of both families, and 0.0.0.0 all IPv4
	// addresses. Port 0 lets the kernel choose.
	Address netip.AddrPort
	// TLS is the server configuration. Its GetConfigForClient is called for each handshake, so certificates can be
	// renewed. Listen overrides NextProtos, MinVersion and session tickets.
	TLS *tls.Config
	// Protocols lists the ALPN protocols in order of preference.
	Protocols []string
	// Check may reject a connection. Its error is logged locally, and the peer sees only a certificate alert. It runs
	// during the handshake, before the peer has proven that it holds its key, again after the handshake, and in
	// Recheck. It must be fast, safe for concurrent use, and free of side effects. nil accepts all connections.
	Check func(tls.ConnectionState) error
	// Network defaults to the host's network.
	Network *Network
	// Log is slog.Default() if nil.
	Log *slog.Logger
}

// limits bounds the resources of unauthenticated clients.
type limits struct {
	handshakeTime  time.Duration // from accept to the end of the handshake
	handshakeBytes int           // bytes that a client may send during the handshake
	handshakes     int           // concurrent handshakes
	anonymous      int           // established connections without a client certificate
	perSource      int           // unauthenticated connections per source, including handshakes
	backlog        int           // connections per protocol that wait for Accept
}

// defaultLimits leaves room for many nodes behind one NAT, because their handshakes take milliseconds.
func defaultLimits() limits {
	return limits{
		handshakeTime:  30 * time.Second, // a full uplink may delay each segment by several seconds
		handshakeBytes: 32 << 10,         // a node's handshake has about 3,000
		handshakes:     128,
		anonymous:      256,
		perSource:      32,
		backlog:        64,
	}
}

// check validates the configuration.
func (c Config) check() error {
	if c.TLS == nil {
		return errors.New("no TLS configuration is given")
	}
	if len(c.Protocols) == 0 {
		return errors.New("no protocol is given")
	}
	for i, p := range c.Protocols {
		if len(p) == 0 || len(p) > 255 || slices.Contains(c.Protocols[:i], p) {
			return fmt.Errorf("the protocol %.40q is empty, listed twice, or longer than 255 bytes", p)
		}
	}
	return nil
}
