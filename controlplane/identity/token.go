package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

const (
	secretBytes = 16
	tokenKind   = "OVLTKN"
	tokenFormat = "1"
)

// NewSecret returns the secret part of a new token: 16 random bytes.
func NewSecret() []byte {
	b := make([]byte, secretBytes)
	_, _ = rand.Read(b) // never returns an error; it crashes the process instead
	return b
}

// Token lets a host join a cluster. Only the managers know which role it grants. Printing, logging or marshalling it
// omits the secret.
type Token struct {
	Digest string // CA digest: 64 lower-case hexadecimal digits
	Secret string // 32 lower-case hexadecimal digits
}

// FormatToken returns OVLTKN-1-<digest>-<secret> for a CA digest and a secret from NewSecret.
func FormatToken(caDigest string, secret []byte) string {
	return strings.Join([]string{tokenKind, tokenFormat, caDigest, hex.EncodeToString(secret)}, "-")
}

// ParseToken parses the output of FormatToken and ignores surrounding whitespace. Its errors never quote the input.
func ParseToken(s string) (Token, error) {
	const again = "; copy it again from `overlayctl token show` on a manager"
	s = strings.TrimSpace(s)
	if s == "" {
		return Token{}, errors.New("read the token: it is empty" + again)
	}
	// Limit the split, because the input is untrusted.
	part := strings.SplitN(s, "-", 5)
	if part[0] != tokenKind || len(part) < 2 {
		return Token{}, fmt.Errorf("read the token: it does not begin with %s-%s-%s", tokenKind, tokenFormat, again)
	}
	if part[1] != tokenFormat {
		return Token{}, fmt.Errorf("read the token: its format is not %s: use the release of overlayd that the cluster runs", tokenFormat)
	}
	switch {
	case len(part) < 4:
		return Token{}, errors.New("read the token: its end is missing" + again)
	case len(part) > 4:
		return Token{}, errors.New("read the token: it has trailing text" + again)
	}
	t := Token{Digest: part[2], Secret: part[3]}
	if !isHex(t.Digest, sha256.Size) {
		return Token{}, fmt.Errorf("read the token: its third part is not %d lower-case hexadecimal digits%s", 2*sha256.Size, again)
	}
	if !isHex(t.Secret, secretBytes) {
		return Token{}, fmt.Errorf("read the token: its last part is not %d lower-case hexadecimal digits%s", 2*secretBytes, again)
	}
	return t, nil
}

// isHex reports whether s encodes n bytes in lower-case hexadecimal.
func isHex(s string, n int) bool {
	b, err := hex.DecodeString(s)
	return err == nil && len(b) == n && s == strings.ToLower(s)
}

// VerifyCA checks that a CA certificate matches the token's digest.
func (t Token) VerifyCA(certDER []byte) error {
	if subtle.ConstantTimeCompare([]byte(digestOf(certDER)), []byte(t.Digest)) != 1 {
		return errors.New("verify the cluster: its authority is not the one that the token names: " +
			"this is another cluster, or a man in the middle; compare the address with the token")
	}
	if _, _, err := parseAuthorityCertificate(certDER); err != nil {
		return fmt.Errorf("verify the cluster: %w", err)
	}
	return nil
}

// Matches compares a token's secret in constant time. It ignores the digest, which the joining host checks. An unset
// secret never matches.
func Matches(secret []byte, t Token) bool {
	given, err := hex.DecodeString(t.Secret)
	if err != nil || len(secret) < secretBytes {
		return false
	}
	return subtle.ConstantTimeCompare(secret, given) == 1
}
