//test:norace

package pcapng

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/google/gopacket/layers"
	"github.com/google/gopacket/pcapgo"
)

// TestRead has gopacket read what was written.
func TestRead(t *testing.T) {
	var file bytes.Buffer
	w, err := NewWriter(&file, "overlayctl")
	if err != nil {
		t.Fatal(err)
	}
	packets := []Packet{
		{Time: 1_700_000_000_123_456_789, Length: 1500, Data: []byte("the beginning"), Out: true, Comment: "dropped: tap_full"},
		{Interface: 1, Time: 1_700_000_001_000_000_001, Length: 4, Data: []byte("four"), Lost: 7},
	}
	for i, name := range []string{"h1/blue/web", "h1/blue/db"} {
		if n, err := w.AddInterface(name, "web on network blue", 100); n != i || err != nil {
			t.Fatal(n, err)
		}
	}
	for i := range packets {
		if err := w.WritePacket(&packets[i]); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.WritePacket(&Packet{Interface: 2}); err == nil {
		t.Error("a packet of an interface that is not there was written")
	}

	r, err := pcapgo.NewNgReader(&file, pcapgo.DefaultNgReaderOptions)
	if err != nil {
		t.Fatal(err)
	}
	if a := r.SectionInfo().Application; a != "overlayctl" {
		t.Errorf("written by %q", a)
	}
	for _, want := range packets {
		data, info, err := r.ReadPacketData()
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(data, want.Data) || info.Length != want.Length || info.InterfaceIndex != want.Interface || !info.Timestamp.Equal(time.Unix(0, int64(want.Time))) {
			t.Errorf("%q, %+v; want %+v", data, info, want)
		}
	}
	if _, _, err := r.ReadPacketData(); !errors.Is(err, io.EOF) {
		t.Errorf("behind the last packet: %v", err)
	}
	if i, err := r.Interface(1); err != nil || i.Name != "h1/blue/db" || i.Description != "web on network blue" || i.SnapLength != 100 || i.LinkType != layers.LinkTypeEthernet {
		t.Errorf("%+v, %v", i, err)
	}
}
