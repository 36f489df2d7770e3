package wire

// Kind is the protocol of a header.
type Kind string

// The kinds of header.
const (
	Ethernet  Kind = "Ethernet"
	VLAN      Kind = "VLAN tag"
	ARP       Kind = "ARP"
	IPv4      Kind = "IPv4"
	IPv6      Kind = "IPv6"
	Extension Kind = "IPv6 extension"
	ICMP      Kind = "ICMP"
	ICMPv6    Kind = "ICMPv6"
	UDP       Kind = "UDP"
	TCP       Kind = "TCP"
	VXLAN     Kind = "VXLAN"
	Encrypted Kind = "encrypted VXLAN" // overlayd's format: header, ciphertext and tag
	Probe     Kind = "path probe"      // overlayd's messages on the VXLAN port
	Payload   Kind = "data"            // whatever is not dissected further
	Padding   Kind = "padding"         // bytes behind the end of an IP packet
)

// Field is a run of whole bytes with one meaning. Bit fields that share a byte are one Field.
type Field struct {
	Name   string `json:"name"`
	Offset int    `json:"offset"` // from the start of Packet.Data
	Len    int    `json:"len"`
	Value  string `json:"value"` // for people; "" if the bytes say it all
}

// Header is one protocol header. It encloses the headers that follow it.
type Header struct {
	Kind    Kind    `json:"kind"`
	Name    string  `json:"name"`  // with "outer" or "inner" where a datagram has both
	Inner   bool    `json:"inner"` // it lies behind a VXLAN header
	Offset  int     `json:"offset"`
	Len     int     `json:"len"`
	Fields  []Field `json:"fields"`
	Problem string  `json:"problem,omitempty"` // why it is malformed
}

// Packet is dissected bytes. Each byte belongs to exactly one field of one header, and both are in the order of the bytes.
type Packet struct {
	Data    []byte
	Headers []Header
}

// At returns the header and the field that hold the byte at offset. It returns false if there is no such byte.
func (p Packet) At(offset int) (Header, Field, bool) {
	for _, h := range p.Headers {
		for _, f := range h.Fields {
			if f.Offset <= offset && offset < f.Offset+f.Len {
				return h, f, true
			}
		}
	}
	return Header{}, Field{}, false
}

// Find returns the first header of a kind, inside or outside the tunnel.
func (p Packet) Find(kind Kind, inner bool) (Header, bool) {
	for _, h := range p.Headers {
		if h.Kind == kind && h.Inner == inner {
			return h, true
		}
	}
	return Header{}, false
}

// Field returns the field of that name, or the zero Field.
func (h Header) Field(name string) Field {
	for _, f := range h.Fields {
		if f.Name == name {
			return f
		}
	}
	return Field{}
}

// Bytes returns the bytes of a field.
func (p Packet) Bytes(f Field) []byte { return p.Data[f.Offset : f.Offset+f.Len] }
