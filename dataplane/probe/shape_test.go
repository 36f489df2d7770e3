package probe

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/dataplane/header"
)

// A test decodes the same in each shape, and its padding is authenticated. Only one shape looks like VXLAN.
func TestShapes(t *testing.T) {
	keys := keysOf(t, "k")
	for _, shape := range []Shape{ShapePlain, ShapeVXLAN} {
		for _, kind := range []Type{Test, Answer} {
			want := Message{Type: kind, Size: 1400, Nonce: 7, Sender: netip.MustParseAddr("192.0.2.1"), Shape: shape}
			b := keys.AppendTest([]byte("before"), want, bytes.Repeat([]byte{0xa5}, 100))[6:]
			got, err := keys.Parse(b)
			if err != nil || got != want || len(b) != LenOf(shape)+100 {
				t.Errorf("%v, %v: %+v, %v, %d bytes", shape, kind, got, err, len(b))
			}
			if h := header.VXLAN(b); IsFrame(b) != (shape == ShapeVXLAN) || Is(b) == IsFrame(b) || h.ValidVNI() != IsFrame(b) {
				t.Errorf("%v looks otherwise: %x", shape, b[:30])
			}
			b[len(b)-1]++
			if _, err := keys.Parse(b); err == nil {
				t.Errorf("%v: the padding is not sealed", shape)
			}
		}
		// Probes must not use this shape: they measure with datagrams that other VTEPs ignore.
		if _, err := keys.Parse(keys.AppendTest(nil, Message{Type: Probe, Shape: ShapeVXLAN}, nil)); err == nil {
			t.Error("a probe in VXLAN was taken")
		}
	}
}
