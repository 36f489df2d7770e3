package rawip

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/dataplane/header"
)

//test:norace

var (
	udp  = []byte{0, 1, 0, 2, 0, 8, 0, 0}
	from = netip.MustParseAddr("2001:db8::1")
)

func four(offset byte) []byte {
	return append([]byte{0x45, 0, 0, 28, 0, 7, 0x20, offset, 64, header.ProtoUDP, 0, 0, 192, 0, 2, 1, 192, 0, 2, 2}, udp...)
}

func six(offset byte) []byte {
	fragment := []byte{header.ProtoUDP, 0, 0, offset<<3 | 1, 0, 0, 0, 7}
	return slices.Concat([]byte{0x60, 0, 0, 0, 0, 16, header.ProtoFragment, 64}, from.AsSlice(), from.Next().AsSlice(), fragment, udp)
}

func TestOnlyTheFirstFragmentHasPorts(t *testing.T) {
	for _, fragment := range []func(byte) []byte{four, six} {
		b := fragment(0)
		if p := Parse(b); p.Protocol != header.ProtoUDP || !slices.Equal(p.Body, udp) || p.Size != len(b) || p.TTL != 64 || p.Dst != p.Src.Next() {
			t.Errorf("the first fragment is %+v", p)
		}
		if p := Parse(fragment(1)); p.Protocol == header.ProtoUDP {
			t.Errorf("a later fragment is %+v", p)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(four(0))
	f.Add(six(0))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p := Parse(b); len(p.Body) > 0 && !p.Dst.IsValid() {
			t.Errorf("%+v", p)
		}
	})
}
