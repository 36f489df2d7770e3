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

func TestChainAtDevicePrefix(t *testing.T) {
	attribute := func(kind uint16, value string) string {
		header := binary.NativeEndian.AppendUint16(nil, uint16(unix.SizeofNlAttr+len(value)))
		return string(binary.NativeEndian.AppendUint16(header, kind)) + value
	}
	const attrDeviceName = 1
	hook := attribute(attrHookDevices, attribute(attrDeviceName, "wg0\x00")+attribute(attrDevicePrefix, "eth\x00"))
	c := &Chain{devices: devicesOf([]byte(hook))}
	for device, want := range map[string]bool{"wg0": true, "wg01": false, "eth1": true, "veth1": false} {
		if got := c.isAt(device); got != want {
			t.Errorf("a chain at %q sees %s: %v", c.devices, device, got)
		}
	}
}
