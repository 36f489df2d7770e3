package vtep

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// findRequests tells the trigger and the throttle about the interactive packets among the deliveries of a batch.
func (w *worker) findRequests(deliveries []forward.Delivery, now int64) {
	if !w.trigger.Watching(now) {
		return
	}
	for _, d := range deliveries {
		for i := range d.Items {
			item := &d.Items[i]
			flow, data := item.Flow()
			if !data || !w.trigger.Delivered(now, flow, item.Frames, item.Bytes) {
				continue
			}
			connection, _ := connectionOf(item.Pieces[0])
			w.throttle.Interactive(now, connection)
		}
	}
}

// findReply shows the frames from a TAP to the throttle while it waits for a reply. They have not been queued yet, because a large
// reply would wait for its own hold.
func (w *worker) findReply(frames []frame.Frame) {
	now := w.env.now()
	for i := range frames {
		if !w.throttle.Awaiting(now) {
			return
		}
		if connection, data := connectionOf(frames[i].Bytes()); data {
			w.throttle.Sending(now, connection)
		}
	}
}

// connectionOf returns the ports of frame b in an order that both directions share, or 0 for ICMP. A wrong match only ends a hold
// early, so the addresses do not count. data is false for a bare TCP acknowledgement, which the kernel sends without the program.
func connectionOf(b []byte) (connection uint32, data bool) {
	var p frame.Parsed
	if p.Parse(b) != frame.Sound || p.L4Off == 0 {
		return 0, false
	}
	if p.PayloadOff == 0 {
		return 0, true
	}
	from, to := binary.BigEndian.Uint16(b[p.L4Off:]), binary.BigEndian.Uint16(b[p.L4Off+2:])
	bare := p.Proto == header.ProtoTCP && p.End == int(p.PayloadOff) && p.TCPFlags&header.TCPSyn == 0
	return uint32(min(from, to))<<16 | uint32(max(from, to)), !bare
}
