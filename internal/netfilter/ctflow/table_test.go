//go:build linux

//test:norace

package ctflow

import (
	"testing"
)

func FuzzParse(f *testing.F) {
	f.Add([]byte{2, 0, 0, 0, 16, 0, 1, 0x80, 12, 0, 1, 0x80, 8, 0, 1, 0, 192, 0, 2, 1})
	f.Fuzz(func(_ *testing.T, message []byte) { parse(message) })
}
