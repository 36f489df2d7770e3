package identity

import (
	"fmt"
	"io"
	"log/slog"
)

// shown writes the redacted text of a secret for any fmt verb. With a pointer receiver or only a String method, %#v, %x
// or %d would print the fields.
func shown(f fmt.State, text string) { _, _ = io.WriteString(f, text) }

// String identifies the token's CA and omits the secret.
func (t Token) String() string {
	if !isHex(t.Digest, len(t.Digest)/2) {
		return "token (not shown)"
	}
	return fmt.Sprintf("token of the authority %.12s (not shown)", t.Digest)
}

// GoString returns the redacted form.
func (t Token) GoString() string { return t.String() }

// Format writes the redacted form for every verb.
func (t Token) Format(f fmt.State, _ rune) { shown(f, t.String()) }

// LogValue returns the redacted form.
func (t Token) LogValue() slog.Value { return slog.StringValue(t.String()) }

// MarshalText returns the redacted form. Use FormatToken for the real token.
func (t Token) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// String names the CA's cluster and omits the key.
func (a Authority) String() string { return "authority of cluster " + a.cluster }

// Format writes the redacted form for every verb.
func (a Authority) Format(f fmt.State, _ rune) { shown(f, a.String()) }

// LogValue returns the redacted form.
func (a Authority) LogValue() slog.Value { return slog.StringValue(a.String()) }

// String returns a placeholder instead of the key.
func (k Key) String() string { return "key (not shown)" }

// Format writes the redacted form for every verb.
func (k Key) Format(f fmt.State, _ rune) { shown(f, k.String()) }

// LogValue returns the redacted form.
func (k Key) LogValue() slog.Value { return slog.StringValue(k.String()) }

// String names the node and omits the key.
func (c Credentials) String() string { return "credentials of " + c.id.String() }

// Format writes the redacted form for every verb.
func (c Credentials) Format(f fmt.State, _ rune) { shown(f, c.String()) }

// LogValue returns the redacted form.
func (c Credentials) LogValue() slog.Value { return slog.StringValue(c.String()) }

// String names the node of the current credentials.
func (c *Current) String() string {
	if now := c.Load(); now != nil {
		return now.String()
	}
	return "no credentials"
}

// Format writes the redacted form for every verb.
func (c *Current) Format(f fmt.State, _ rune) { shown(f, c.String()) }

// LogValue returns the redacted form.
func (c *Current) LogValue() slog.Value { return slog.StringValue(c.String()) }
