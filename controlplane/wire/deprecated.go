package wire

import (
	"context"
	"crypto/tls"
)

// Dial is Network.Connect on the host's network.
//
// Deprecated: use Network.Connect. A nil *Network uses the host's.
func Dial(ctx context.Context, address string, cfg *tls.Config, protocol string) (*tls.Conn, error) {
	return (*Network)(nil).Connect(ctx, address, cfg, protocol)
}

// DialAny is Network.ConnectAny on the host's network.
//
// Deprecated: use Network.ConnectAny. A nil *Network uses the host's.
func DialAny(ctx context.Context, addresses []string, cfg *tls.Config, protocol string) (*tls.Conn, error) {
	return (*Network)(nil).ConnectAny(ctx, addresses, cfg, protocol)
}
