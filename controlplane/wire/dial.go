package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"
)

// dialTime limits Connect on a fast line, even if its context has no deadline.
const dialTime = 10 * time.Second

type allowanceKey struct{}

// WithAllowance returns a context for a slow line. It extends the timeouts that apply below its user, such as that of Connect.
func WithAllowance(ctx context.Context, allowance time.Duration) context.Context {
	return context.WithValue(ctx, allowanceKey{}, allowance)
}

// Allowance returns the value of WithAllowance, or 0.
func Allowance(ctx context.Context) time.Duration {
	allowance, _ := ctx.Value(allowanceKey{}).(time.Duration)
	return allowance
}

func (n *Network) connect(ctx context.Context, address string, cfg *tls.Config, protocol string) (*tls.Conn, error) {
	if cfg == nil {
		return nil, errors.New("no TLS configuration is given")
	}
	cfg = cfg.Clone()
	cfg.MinVersion = tls.VersionTLS13
	cfg.NextProtos = []string{protocol}
	ctx, cancel := context.WithTimeout(ctx, dialTime+Allowance(ctx))
	defer cancel()
	raw, err := n.DialTCP(ctx, address)
	if err != nil {
		return nil, err
	}
	t := tls.Client(raw, cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	if got := t.ConnectionState().NegotiatedProtocol; got != protocol {
		_ = t.Close()
		return nil, fmt.Errorf("the peer agreed to the protocol %q only: it is not a node, or runs an incompatible release", got)
	}
	return t, nil
}
