package vtep

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Collected frames survive the reuse of the read buffer, stay in order with large ones, and leave before the worker waits.
func TestCollectedFramesKeepOrder(t *testing.T) {
	for name, finish := range map[string]func(*stepped){
		"end of a round":    func(s *stepped) { linktest.Must(s.t, s.round(nil)) },
		"end of the worker": func(s *stepped) { s.flush() },
	} {
		t.Run(name, func(t *testing.T) {
			network := blue(0, "IPv4")
			network.Sealed = true
			s, key := newSteppedWith(t, network), freshKey(t)
			opening, err := seal.NewOpening(key)
			linktest.Must(t, err, s.v.SealWith(underlays["IPv4"][1], key))

			const frames = 3 * batchSize
			sender, buffer := s.tapSenders[s.n], make([]byte, 2000)
			for i := range frames {
				o := frametest.Opts{DstMAC: frametest.MAC(9), Seq: uint32(i), Payload: i}
				if i == 10 {
					o.Payload = 1000
				}
				sender.submit([]frame.Frame{{Buf: append(buffer[:frame.Headroom], frametest.TCP4(o).Bytes()...)}})
			}
			if len(sender.collected) == 0 {
				t.Fatal("no frame was collected")
			}
			finish(s)

			linktest.Must(t, s.far.SetReadDeadline(time.Now().Add(linktest.Patience)))
			for i := range uint32(frames) {
				n, err := s.far.Read(buffer)
				linktest.Must(t, err)
				text, fault := new(seal.Opener).Open(opening, buffer[:n])
				if fault != seal.Sound {
					t.Fatalf("datagram %d cannot be decrypted", i)
				}
				if got := header.TCP(text[header.VXLANLen+header.EthernetLen+header.IPv4MinLen:]).Seq(); got != i {
					t.Fatalf("frame %d arrived in place of frame %d", got, i)
				}
			}
			conserved(t, "blue", s.v.Networks()[0].Counters)
		})
	}
}
