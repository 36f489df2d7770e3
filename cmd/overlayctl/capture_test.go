package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/gopacket/pcapgo"

	"github.com/overlayd/overlayd/controlplane/api/apitest"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// TestCapture merges the packets of two hosts, of which one stops.
func TestCapture(t *testing.T) {
	at := func(nanoseconds int) uint64 { return uint64(now.UnixNano() + int64(nanoseconds)) }
	content := content()
	content.Captured = []*overlaydv1.CaptureResponse{
		{Node: "h1", Packets: []*overlaydv1.CapturedPacket{
			{Time: at(1000), Network: "blue", Endpoint: "web", Sent: true, Length: 42, Data: arp},
			{Time: at(9000), Network: "blue", Dropped: "neighbor_unknown", Sent: true, Length: 42, Data: arp},
		}},
		{Node: "h2", Missed: 1234, Packets: []*overlaydv1.CapturedPacket{{Time: at(5000), Network: "blue", Endpoint: "a-longer-name", Length: 42, Data: arp}}},
		{Node: "h3", Problem: "it runs an older release"},
		{Node: "h1", MissedDrops: 5},
	}
	socket, _ := apitest.New(content).Serve(t)
	code, out, errs := call(t.Context(), nil, "capture", "--socket", socket, "--cluster", "--count", "3")
	if code != exitOK {
		t.Errorf("exit code %d", code)
	}
	golden(t, "capture.txt", out+errs)

	file := filepath.Join(t.TempDir(), "packets")
	if code, _, errs := call(t.Context(), nil, "capture", "--socket", socket, "-w", file, "--time", "1ms"); code != exitOK || !strings.HasPrefix(errs, "the capture on h3 has stopped") {
		t.Errorf("%d, %s", code, errs)
	}
	written, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := pcapgo.NewNgReader(bytes.NewReader(written), pcapgo.DefaultNgReaderOptions)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"h1/blue/web", "h2/blue/a-longer-name", "h1/blue/dropped"} {
		data, info, err := r.ReadPacketData()
		if err != nil || !bytes.Equal(data, arp) {
			t.Fatalf("%x, %v", data, err)
		}
		if i, err := r.Interface(info.InterfaceIndex); err != nil || i.Name != name {
			t.Errorf("%+v, %v; want %s", i, err, name)
		}
	}
	if !bytes.Contains(written, []byte("dropped: neighbor_unknown")) {
		t.Error("the file does not say why a packet was dropped")
	}

	for want, args := range map[string][]string{
		"snap_length: 300000 bytes are more": {"--snaplen", "300000"},
		"hosts[0]: \"a b\" is neither":       {"--host", "a b"},
		"not a directory":                    {"-w", filepath.Join(file, "x", "y")},
	} {
		if code, _, errs := call(t.Context(), nil, append([]string{"capture", "--socket", socket}, args...)...); code != exitFailure || !strings.Contains(errs, want) {
			t.Errorf("%q: %d, %s", args, code, errs)
		}
	}
	if code, _, errs := call(t.Context(), nil, "capture", "--socket", socket, "--host", "h1", "--cluster"); code != exitUsage {
		t.Errorf("%d, %s", code, errs)
	}
}
