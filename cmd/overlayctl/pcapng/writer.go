package pcapng

import (
	"encoding/binary"
	"fmt"
	"io"
)

// Types of blocks and options.
const (
	blockSection   = 0x0a0d0d0a
	blockInterface = 1
	blockPacket    = 6

	optComment = 1

	sectionProgram = 4

	interfaceName        = 2
	interfaceDescription = 3
	interfaceTime        = 9

	packetFlags = 2
	packetLost  = 4
)

const (
	byteOrder   = 0x1a2b3c4d
	ethernet    = 1 // the link type
	nanoseconds = 9 // -log10 of the unit of time
	incoming    = 1
	outgoing    = 2
	maxText     = 1 << 10 // maximum option length in bytes
)

// Writer writes one pcapng section. The output is a valid file after each call.
type Writer struct {
	w          io.Writer
	b          []byte // the block being built
	interfaces int
}

// Packet is a captured frame, possibly truncated.
type Packet struct {
	Interface int    // index returned by AddInterface
	Time      uint64 // nanoseconds since 1970
	Length    int    // original length in bytes
	Data      []byte
	Out       bool   // outbound on the interface
	Lost      uint64 // packets that are missing before this one
	Comment   string
}

// NewWriter writes the section header, with program as the capturing application.
func NewWriter(w io.Writer, program string) (*Writer, error) {
	p := &Writer{w: w}
	p.begin(blockSection)
	p.u32(byteOrder)
	p.u16(1) // version 1.0
	p.u16(0)
	p.u64(1<<64 - 1) // the length is not known
	p.text(sectionProgram, program)
	return p, p.end()
}

// AddInterface writes an interface description with snapshot length snap, and returns the interface's index.
func (p *Writer) AddInterface(name, description string, snap int) (int, error) {
	p.begin(blockInterface)
	p.u16(ethernet)
	p.u16(0)
	p.u32(uint32(snap))
	p.text(interfaceName, name)
	p.text(interfaceDescription, description)
	p.option(interfaceTime, []byte{nanoseconds})
	p.interfaces++
	return p.interfaces - 1, p.end()
}

// WritePacket writes a packet.
func (p *Writer) WritePacket(x *Packet) error {
	if x.Interface < 0 || x.Interface >= p.interfaces {
		return fmt.Errorf("write a packet: there is no interface %d", x.Interface)
	}
	p.begin(blockPacket)
	p.u32(uint32(x.Interface))
	p.u32(uint32(x.Time >> 32))
	p.u32(uint32(x.Time))
	p.u32(uint32(len(x.Data)))
	p.u32(uint32(max(x.Length, len(x.Data))))
	p.b = append(p.b, x.Data...)
	p.pad()
	flags := uint32(incoming)
	if x.Out {
		flags = outgoing
	}
	p.option(packetFlags, binary.NativeEndian.AppendUint32(nil, flags))
	if x.Lost > 0 {
		p.option(packetLost, binary.NativeEndian.AppendUint64(nil, x.Lost))
	}
	p.text(optComment, x.Comment)
	return p.end()
}

func (p *Writer) u16(v uint16) { p.b = binary.NativeEndian.AppendUint16(p.b, v) }
func (p *Writer) u32(v uint32) { p.b = binary.NativeEndian.AppendUint32(p.b, v) }
func (p *Writer) u64(v uint64) { p.b = binary.NativeEndian.AppendUint64(p.b, v) }

func (p *Writer) pad() {
	for len(p.b)%4 != 0 {
		p.b = append(p.b, 0)
	}
}

// begin begins a block, whose length is not known yet.
func (p *Writer) begin(kind uint32) {
	p.b = p.b[:0]
	p.u32(kind)
	p.u32(0)
}

func (p *Writer) option(code uint16, value []byte) {
	p.u16(code)
	p.u16(uint16(len(value)))
	p.b = append(p.b, value...)
	p.pad()
}

// text appends a string option unless it is empty.
func (p *Writer) text(code uint16, s string) {
	if s != "" {
		p.option(code, []byte(s[:min(len(s), maxText)]))
	}
}

// end terminates the options, fills in the length and writes the block.
func (p *Writer) end() error {
	p.u32(0)
	size := uint32(len(p.b) + 4)
	p.u32(size)
	binary.NativeEndian.PutUint32(p.b[4:], size)
	_, err := p.w.Write(p.b)
	return err
}
