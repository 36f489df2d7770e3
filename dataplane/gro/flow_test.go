package gro

import (
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
)

func TestFlow(t *testing.T) {
	for name, c := range map[string]struct {
		b    *frametest.Builder
		data bool
	}{
		"request":         {frametest.TCP4(frametest.Opts{Payload: 1, Flags: header.TCPAck}), true},
		"SYN":             {frametest.TCP6(frametest.Opts{Flags: header.TCPSyn}), true},
		"datagram":        {frametest.UDP6(frametest.Opts{Payload: 30}), true},
		"acknowledgement": {frametest.TCP4(frametest.Opts{Flags: header.TCPAck}), false},
		"broadcast":       {frametest.UDP4(frametest.Opts{DstMAC: addr.Broadcast, Payload: 30}), false},
		"ARP":             {frametest.ARPRequest(frametest.MAC(1), frametest.IP4(1), frametest.IP4(3)), false},
	} {
		var p frame.Parsed
		b, coalescer := c.b.Bytes(), New(Kinds{TCP: true, UDP: true})
		p.Parse(b)
		coalescer.Add(b, &p, gso.Verify(b, &p))
		if hash, data := coalescer.Items()[0].Flow(); data != c.data || data && hash != p.FlowHash(b) {
			t.Errorf("%s: hash %#x and data %v, want %#x and %v", name, hash, data, p.FlowHash(b), c.data)
		}
	}
}
