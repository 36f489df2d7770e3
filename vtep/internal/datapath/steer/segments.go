package steer

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
)

// A socket does not report the size of the TCP segments that GRO has coalesced. Resegmenting at the network's MTU would
// override the sender's path MTU, which may be smaller beyond a router. So Assign writes a mark and the size into
// the three reserved bytes after the VXLAN flags. The kernel does not verify the checksum of a coalesced packet again.
const sizeMark = uint16(header.VXLANFlagVNI)<<8 | 'o'

// TakeSegmentSizes moves the sizes that Assign has recorded from the VXLAN headers to the Segment fields. Call it
// before processing a batch.
func (p *Port) TakeSegmentSizes(batch []forward.Received) {
	if p == nil {
		return
	}
	for i := range batch {
		r := &batch[i]
		r.Segment = 0
		if len(r.Data) > header.VXLANLen && binary.BigEndian.Uint16(r.Data) == sizeMark {
			r.Segment = int(binary.BigEndian.Uint16(r.Data[2:]))
			clear(r.Data[1:4])
		}
	}
}
