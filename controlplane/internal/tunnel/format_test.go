package tunnel

import (
	"bytes"
	"encoding/binary"
	"testing"
	"time"
)

// FuzzFormats checks that whatever parses is written back as it was read.
func FuzzFormats(f *testing.F) {
	node := placeholderOf("00000000000000a1")
	f.Add(header{Gossip, node, -1}.bytes())
	f.Add(packet{node, []byte("ping")}.append(nil))
	f.Add(packet{node, make([]byte, maxPayload+1)}.append(nil))
	f.Add(promise{true, time.Minute, time.Second}.bytes())
	f.Add(probe{[]byte("ping"), []byte("ack")}.bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, err := readHeader(bytes.NewReader(b)); err == nil && (!bytes.HasPrefix(b, h.bytes()) || h.service == 0 || h.service > datagrams) {
			t.Errorf("%x gives the header %v", b, h)
		}
		if p, err := readPacket(bytes.NewReader(b)); err == nil && (!bytes.HasPrefix(b, p.append(nil)) || len(p.payload) > maxPayload) {
			t.Errorf("%x gives the packet %v", b, p)
		}
		if p, ok := parsePromise(b); ok && (p.silence > maxSilence || p.roundTrip > maxRoundTrip) {
			t.Errorf("%x gives the promise %v", b, p)
		}
		if p, ok := parseProbe(b); ok && !bytes.Equal(b, p.bytes()) {
			t.Errorf("%x gives the probe %v", b, p)
		}
		q := newDatagramQueue()
		_ = readDatagrams(bytes.NewReader(b), func(payload []byte) { _ = q.add(payload) })
		if !bytes.HasPrefix(b, q.waiting) {
			t.Errorf("%x gives the datagrams %x", b, q.waiting)
		}
	})
}

func TestCopies(t *testing.T) {
	var c copies
	payload := func(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }
	for i := range 5 * remembered {
		if !c.isFirst(payload(i)) || c.isFirst(payload(max(0, i-remembered))) {
			t.Fatalf("packet %d is not new, or an earlier one is forgotten", i)
		}
	}
	if kept := len(c.recent) + len(c.older); kept > 2*remembered {
		t.Errorf("%d packets are kept", kept)
	}
}
