package probe

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
)

// KeyLen is the length of a key in bytes.
const KeyLen = 32

const keyIDLen = 4

// publicKey is the well-known HMAC key for nodes without secret keys. It detects only corruption and stray datagrams.
// The nonce protects against off-path attackers.
const publicKey = "overlayd path probe, no secret.."

// Keys authenticates outgoing messages with one key and accepts any of several, so that keys can be rotated node by
// node. The zero Keys uses only the well-known key.
type Keys struct {
	keys []key
}

type key struct {
	id     [keyIDLen]byte
	secret [KeyLen]byte
}

// NewKeys returns Keys that send with the first secret and accept all of them. Each must be KeyLen bytes long. Without
// secrets, it uses the well-known key.
func NewKeys(secrets [][]byte) (Keys, error) {
	var k Keys
	for i, s := range secrets {
		if len(s) != KeyLen {
			return Keys{}, fmt.Errorf("key %d of %d for path probes has %d bytes and not %d: derive each from a secret of the cluster",
				i+1, len(secrets), len(s), KeyLen)
		}
		k.keys = append(k.keys, newKey([KeyLen]byte(s)))
	}
	return k, nil
}

func newKey(secret [KeyLen]byte) key {
	sum := sha256.Sum256(secret[:])
	return key{id: [keyIDLen]byte(sum[:]), secret: secret}
}

// Public reports whether k has only the well-known key.
func (k Keys) Public() bool { return len(k.keys) == 0 }

// String returns the number of keys without revealing them.
func (k Keys) String() string {
	if k.Public() {
		return "the public key"
	}
	return fmt.Sprintf("%d keys", len(k.keys))
}

func (k Keys) sendKey() key {
	if k.Public() {
		return newKey([KeyLen]byte([]byte(publicKey)))
	}
	return k.keys[0]
}

func (k Keys) receiveKey(id [keyIDLen]byte) (key, bool) {
	if k.Public() {
		public := k.sendKey()
		return public, public.id == id
	}
	for _, key := range k.keys {
		if key.id == id {
			return key, true
		}
	}
	return key{}, false
}

// tag computes a message's HMAC, skipping the tag field.
func (k key) tag(datagram []byte) [tagLen]byte {
	mac := hmac.New(sha256.New, k.secret[:])
	mac.Write(datagram[:offTag])
	mac.Write(datagram[offTag+tagLen:])
	var sum [sha256.Size]byte
	return [tagLen]byte(mac.Sum(sum[:0]))
}

// verify verifies a message's tag in constant time.
func (k key) verify(datagram []byte) bool {
	tag := k.tag(datagram)
	return hmac.Equal(tag[:], datagram[offTag:offTag+tagLen])
}
