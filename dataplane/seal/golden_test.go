package seal

import (
	"bytes"
	"crypto/aes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"math/big"
	"testing"
)

// This is a slow, independent implementation of the format from RFC 5869 and NIST SP 800-38D. It shares only AES with
// the product.

func expand(secret []byte, info string, n int) []byte {
	var out, t []byte
	for i := byte(1); len(out) < n; i++ {
		m := hmac.New(sha256.New, secret)
		m.Write(t)
		m.Write([]byte(info))
		m.Write([]byte{i})
		t = m.Sum(nil)
		out = append(out, t...)
	}
	return out[:n]
}

func extract(material []byte) []byte {
	m := hmac.New(sha256.New, make([]byte, sha256.Size))
	m.Write(material)
	return m.Sum(nil)
}

// times multiplies two blocks in the field of GCM, whose bits are numbered from the left.
func times(x, y *big.Int) *big.Int {
	r := new(big.Int).Lsh(big.NewInt(0xe1), 120)
	z, v := new(big.Int), new(big.Int).Set(y)
	for i := 127; i >= 0; i-- {
		if x.Bit(i) == 1 {
			z.Xor(z, v)
		}
		odd := v.Bit(0) == 1
		v.Rsh(v, 1)
		if odd {
			v.Xor(v, r)
		}
	}
	return z
}

// plainGCM returns the text encrypted, and the tag behind it, without additional data.
func plainGCM(t *testing.T, key, nonce, text []byte) []byte {
	t.Helper()
	block, err := aes.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}
	encrypt := func(in []byte) []byte {
		out := make([]byte, 16)
		block.Encrypt(out, in)
		return out
	}
	counter := func(n uint32) []byte { return encrypt(binary.BigEndian.AppendUint32(append([]byte(nil), nonce...), n)) }
	out := make([]byte, len(text))
	for i := range text {
		out[i] = text[i] ^ counter(uint32(2 + i/16))[i%16]
	}
	h, sum := new(big.Int).SetBytes(encrypt(make([]byte, 16))), new(big.Int)
	add := func(b []byte) { sum = times(new(big.Int).Xor(sum, new(big.Int).SetBytes(b)), h) }
	for i := 0; i < len(out); i += 16 {
		b := make([]byte, 16)
		copy(b, out[i:])
		add(b)
	}
	add(binary.BigEndian.AppendUint64(make([]byte, 8), uint64(8*len(text))))
	tag := sum.FillBytes(make([]byte, 16))
	for i, b := range counter(1) {
		tag[i] ^= b
	}
	return append(out, tag...)
}

func TestGolden(t *testing.T) {
	fromSender, fromReceiver := bytes.Repeat([]byte{1}, RandomLen), bytes.Repeat([]byte{2}, RandomLen)
	k, err := Derive(0xdecade01, fromSender, fromReceiver, "192.0.2.1", "192.0.2.22")
	if err != nil {
		t.Fatal(err)
	}
	info := "overlayd seal 1" + "\xde\xca\xde\x01" + "\x00\x00\x00\x09" + "192.0.2.1" + "\x00\x00\x00\x0a" + "192.0.2.22"
	secret := expand(extract(append(append([]byte(nil), fromSender...), fromReceiver...)), info, 32)
	if !bytes.Equal(secret, k.Secret[:]) {
		t.Fatal("the secret is not what the definition gives")
	}
	material := expand(secret, "overlayd seal 1 datagrams", 36)

	s, err := NewSealing(k, 8)
	if err != nil {
		t.Fatal(err)
	}
	o, err := NewOpening(k)
	if err != nil {
		t.Fatal(err)
	}
	var with Opener
	lane := s.Lane(5)
	for number, length := range []int{0, 1, 15, 16, 17, 22, 64, 1472, 8972} {
		text := make([]byte, length)
		for i := range text {
			text[i] = byte(i * 7)
		}
		want := binary.BigEndian.AppendUint64([]byte("\x00ovs\xde\xca\xde\x01\x05"), uint64(number)<<8)[:16]
		nonce := append(append([]byte(nil), material[32:]...), want[8:]...)
		want = append(want, plainGCM(t, material[:32], nonce, text)...)
		got, ok := lane.Seal(nil, text)
		if !ok || !bytes.Equal(got, want) {
			t.Fatalf("%d bytes as number %d are sealed as\n%x, want\n%x", length, number, got, want)
		}
		if text2, fault := with.Open(o, want); fault != Sound || !bytes.Equal(text2, text) {
			t.Fatalf("%d bytes of another implementation: fault %d", length, fault)
		}
	}
}
