package gso

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Overlap gives the frames of an independent segmenter, once a device has finished the partial checksums.
func TestOverlap(t *testing.T) {
	const partialFrom = 512
	prefix := []byte("a prefix")
	rapid.Check(t, func(t *rapid.T) {
		build := frametest.TCP4
		if rapid.Bool().Draw(t, "IPv6") {
			build = frametest.TCP6
		}
		b := build(frametest.Opts{
			Payload: rapid.IntRange(1, 9000).Draw(t, "payload"),
			Seq:     rapid.Uint32().Draw(t, "sequence number"),
			Flags:   header.TCPAck | header.TCPPsh | header.TCPFin | header.TCPCwr,
		}).Bytes()
		size := rapid.SampledFrom([]int{48, 61, 62, 81, 82, 511, 512, 1367}).Draw(t, "size")
		want, err := frametest.Segments(bytes.Clone(b), size)
		if err != nil {
			t.Fatal(err)
		}
		var p frame.Parsed
		p.Parse(b)
		headers := bytes.Clone(b[:p.PayloadOff])
		if size < len(prefix)+len(headers) {
			want = nil
		}
		pieces := Overlap(nil, NewArena(make([]byte, 1<<15)), prefix, b, &p, size, partialFrom)
		if len(pieces) != 2*len(want) {
			t.Fatalf("%d pieces for %d frames", len(pieces), len(want))
		}
		for i := range want {
			copy(pieces[2*i+1], pieces[2*i])
			got, hasPrefix := bytes.CutPrefix(bytes.Clone(pieces[2*i+1]), prefix)
			if len(got)-len(headers) >= partialFrom {
				CompleteOffload(got, &header.VirtioNet{CsumStart: p.L4Off, CsumOffset: header.TCPChecksumOffset})
				if tcp := header.TCP(got[p.L4Off:]); tcp.Checksum() == 0xffff {
					tcp.SetChecksum(0) // the other form of zero
				}
			}
			if !hasPrefix || !bytes.Equal(got, want[i]) {
				t.Fatalf("frame %d:\n got %.100x\nwant %.100x", i, got, want[i])
			}
		}
		if !bytes.HasPrefix(b, headers) {
			t.Error("the headers of the GSO packet changed")
		}
	})
}
