package firewall

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

func syn(prefix string, port uint16) Packet {
	return Packet{
		In: "eth0", Src: netip.MustParseAddr(prefix + "2"), Dst: netip.MustParseAddr(prefix + "1"), Protocol: unix.IPPROTO_TCP, SrcPort: 40000, DstPort: port, ToLocal: true,
	}
}

func FuzzLegacy(f *testing.F) {
	entry := make([]byte, layout4.size+targetData+8) // jumps to itself
	binary.NativeEndian.PutUint16(entry[layout4.target:], uint16(layout4.size))
	binary.NativeEndian.PutUint16(entry[layout4.target+2:], uint16(len(entry)))
	f.Add(entry)
	f.Fuzz(func(t *testing.T, block []byte) {
		chains, _, _ := layout4.parse(block, map[uint32]string{0: "INPUT"})
		if r := (&Chain{Table: &Table{chains: chains}, Name: "INPUT"}).Follow(syn("192.0.2.", 80)); r.Dropped && r.Unsure {
			t.Errorf("%+v", r)
		}
	})
}
