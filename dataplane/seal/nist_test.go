//go:build e2e

package seal

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"os"
	"strings"
	"testing"
)

// nistFolder is where Debian installs the GCM test vectors of NIST's Cryptographic Algorithm Validation Program.
const nistFolder = "/usr/lib/python3/dist-packages/cryptography_vectors/ciphers/AES/GCM/"

// nistVectors returns the vectors of a file that have our sizes of nonce and tag. One that must fail has no field PT.
func nistVectors(t *testing.T, name string) (all []map[string][]byte) {
	t.Helper()
	file, err := os.ReadFile(nistFolder + name)
	if err != nil {
		t.Skipf("needs the package python3-cryptography-vectors: %v", err)
	}
	for _, record := range strings.Split(string(file), "Count = ")[1:] {
		v := map[string][]byte{}
		for line := range strings.Lines(record) {
			if field, value, ok := strings.Cut(line, " ="); ok && line[0] != '[' {
				if v[field], err = hex.DecodeString(strings.TrimSpace(value)); err != nil {
					t.Fatalf("%s: %q: %v", name, line, err)
				}
			}
		}
		if len(v["IV"]) == nonceLen && len(v["Tag"]) == TagLen {
			all = append(all, v)
		}
	}
	if len(all) == 0 {
		t.Fatalf("%s has no vectors", name)
	}
	return all
}

func TestNISTVectors(t *testing.T) {
	for _, v := range append(nistVectors(t, "gcmEncryptExtIV256.rsp"), nistVectors(t, "gcmDecrypt256.rsp")...) {
		aead, err := newCipher(v["Key"])
		if err != nil {
			t.Fatal(err)
		}
		plain, valid := v["PT"]
		sealed := append(v["CT"], v["Tag"]...)
		if got, err := aead.Open(nil, v["IV"], sealed, v["AAD"]); (err == nil) != valid || !bytes.Equal(got, plain) {
			t.Errorf("%x: opened %x, %v", v, got, err)
		}
		if valid && len(v["AAD"]) == 0 { // as in a datagram, whose nonce is the salt, the lane and the number
			lane := Lane{s: &Sealing{aead: aead}, next: binary.BigEndian.Uint64(v["IV"][saltLen:])}
			copy(lane.nonce[:saltLen], v["IV"])
			if got := mustSeal(t, &lane, string(plain)); !bytes.Equal(got[HeaderLen:], sealed) {
				t.Errorf("%x: sealed %x", v, got)
			}
		}
	}
}
