package steer

import (
	"encoding/binary"

	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// A socket does not report the size of the TCP segments that GRO has coalesced. Resegmenting at the network's MTU would
// override the sender's path MTU, which may be smaller beyond a router. So the program writes a mark and the size into
// the three reserved bytes after the VXLAN flags. The kernel does not verify the checksum of a coalesced packet again.
const sizeMark = uint16(header.VXLANFlagVNI)<<8 | 'o'

// noteSegmentSize writes the size into a coalesced packet whose reserved bytes are zero.
func noteSegmentSize(b *bpf.Program) {
	b.Block(func(end string) {
		b.Field(asm.R1, bpf.SkbGSOSize)
		b.Add(asm.JEq.Imm(asm.R1, 0, end))
		readAfterIP(b, header.UDPLen, vxlanAt, 4, end)
		b.Expect(vxlanAt, []byte{header.VXLANFlagVNI, 0, 0, 0}, end)
		b.Field(asm.R1, bpf.SkbGSOSize)
		b.PutBE(vxlanAt+2, asm.R1, asm.Half)
		b.Set(vxlanAt, int32(bpf.Swap16(sizeMark)), asm.Half)
		b.Add(asm.Mov.Reg(asm.R2, udpOffset), asm.Add.Imm(asm.R2, header.UDPLen))
		b.WriteAt(vxlanAt, 4, end)
	})
}

// TakeSegmentSizes moves the sizes that Assign has recorded from the VXLAN headers to the Segment fields. Call it
// before processing a batch.
func (p *Port) TakeSegmentSizes(batch []forward.Received) {
	if p == nil {
		return
	}
	for i := range batch {
		r := &batch[i]
		if r.Segment = 0; len(r.Data) > header.VXLANLen && binary.BigEndian.Uint16(r.Data) == sizeMark {
			r.Segment = int(binary.BigEndian.Uint16(r.Data[2:]))
			clear(r.Data[1:4])
		}
	}
}
