package seal

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
)

// SecretLen is the length of a secret in bytes. RandomLen is the length of each side's random contribution.
const (
	SecretLen = 32
	RandomLen = 32
)

// Limits of one key.
const (
	// RenewBytes is the volume, over all lanes, after which a key should be rotated. After MaxBytes it must not be
	// used. Each lane enforces MaxBytes only for itself. The caller must check the total with Sealing.Bytes.
	//
	// An attacker can distinguish n AES blocks from random with an advantage of about n*n/2^129. MaxBytes is 2^35
	// blocks.
	RenewBytes = 256 << 30
	MaxBytes   = 512 << 30
	// MaxNumber is a lane's highest sequence number. Keys are rotated long before it is reached.
	MaxNumber = 1<<46 - 1
)

// Key is the shared key for one direction between two hosts. Never use it for more than one Sealing: a second one would
// repeat nonces, which allows forgery.
type Key struct {
	Index  uint32 // random, chosen by the receiver, and unique among its receive keys
	Secret [SecretLen]byte
}

// String shows the index and never the secret.
func (k Key) String() string { return fmt.Sprintf("key %08x", k.Index) }

// GoString is String, so that %#v does not show the secret either.
func (k Key) GoString() string { return k.String() }

// Derive derives the key for one direction from RandomLen fresh random bytes from each side. The bytes must be
// exchanged over an encrypted channel. sender and receiver bind the key to the two hosts, and both sides must pass the
// same names.
func Derive(index uint32, fromSender, fromReceiver []byte, sender, receiver string) (Key, error) {
	if len(fromSender) != RandomLen || len(fromReceiver) != RandomLen {
		return Key{}, fmt.Errorf("deriving a key: got %d and %d random bytes, want %d of each side",
			len(fromSender), len(fromReceiver), RandomLen)
	}
	info := binary.BigEndian.AppendUint32([]byte("overlayd seal 1"), index)
	for _, name := range []string{sender, receiver} {
		info = binary.BigEndian.AppendUint32(info, uint32(len(name)))
		info = append(info, name...)
	}
	material := make([]byte, 0, 2*RandomLen)
	material = append(append(material, fromSender...), fromReceiver...)
	secret, err := hkdf.Key(sha256.New, material, nil, string(info), SecretLen)
	if err != nil {
		return Key{}, fmt.Errorf("deriving a key: %w", err)
	}
	return Key{Index: index, Secret: [SecretLen]byte(secret)}, nil
}

const saltLen = 4

// open derives the cipher and the nonce salt from the key.
func (k Key) open() (cipher.AEAD, [saltLen]byte, error) {
	fail := func(err error) (cipher.AEAD, [saltLen]byte, error) {
		return nil, [saltLen]byte{}, fmt.Errorf("AES-256-GCM cannot be used: %w", err)
	}
	if k.Secret == ([SecretLen]byte{}) {
		return fail(errors.New("the key has no secret: make it with Derive"))
	}
	material, err := hkdf.Expand(sha256.New, k.Secret[:], "overlayd seal 1 datagrams", SecretLen+saltLen)
	if err != nil {
		return fail(err)
	}
	aead, err := newCipher(material[:SecretLen])
	if err != nil {
		return fail(err)
	}
	return aead, [saltLen]byte(material[SecretLen:]), nil
}

func newCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// Check runs an encryption self-test. It fails with GODEBUG=fips140=only, under which Go refuses this use of AES-GCM.
func Check() error {
	k := Key{Index: 1, Secret: [SecretLen]byte{1}}
	s, err := NewSealing(k, 1)
	if err != nil {
		return err
	}
	o, err := NewOpening(k)
	if err != nil {
		return err
	}
	const text = "self-test of sealing"
	sealed, ok := s.Lane(0).Seal(nil, []byte(text))
	if !ok {
		return errors.New("the self-test of AES-256-GCM failed: a datagram was not encrypted")
	}
	forged := append([]byte(nil), sealed...)
	forged[HeaderLen] ^= 1
	var with Opener
	if _, fault := with.Open(o, forged); fault != Forged {
		return errors.New("the self-test of AES-256-GCM failed: a forged datagram was accepted")
	}
	if got, fault := with.Open(o, sealed); fault != Sound || string(got) != text {
		return errors.New("the self-test of AES-256-GCM failed: a datagram was not decrypted")
	}
	return nil
}
