package header

// The single-byte options of IPv4 and TCP. They have no length or data.
const (
	OptionEnd uint8 = 0 // end of the list; what follows is padding
	OptionNop uint8 = 1
)

// Options iterates over IPv4 or TCP options. Each has a kind, a total length and data (RFC 791, section 3.1; RFC 9293,
// section 3.1). The zero value is an empty list.
//
//	for o := tcp.OptionList(); o.Next(); {
//		switch o.Kind() { ... }
//	}
//
// Iteration always terminates and never reads outside the list.
type Options struct {
	list       []byte
	start, end int // bounds of the current option in list
	malformed  bool
}

// Next goes to the next option, skipping OptionNop. It returns false at the end of the list and at an
// option whose length is under 2 or runs over the list; Malformed then tells which.
func (o *Options) Next() bool {
	for i := o.end; i < len(o.list); i++ {
		switch o.list[i] {
		case OptionNop:
			continue
		case OptionEnd:
			o.start, o.end = i, len(o.list)
			return false
		}
		if i+1 >= len(o.list) || o.list[i+1] < 2 || int(o.list[i+1]) > len(o.list)-i {
			o.start, o.end = i, len(o.list)
			o.malformed = true
			return false
		}
		o.start, o.end = i, i+int(o.list[i+1])
		return true
	}
	o.start, o.end = len(o.list), len(o.list)
	return false
}

// Malformed reports whether Next has encountered a malformed option so far.
func (o *Options) Malformed() bool { return o.malformed }

// Kind returns the kind of the current option.
func (o *Options) Kind() uint8 { return o.list[o.start] }

// Data returns the current option's data. Writing to it changes the packet.
func (o *Options) Data() []byte { return o.list[o.start+2 : o.end : o.end] }

// Offset returns the current option's byte offset in the list. Lists start at an even packet offset, so its parity also
// gives the alignment for checksum updates.
func (o *Options) Offset() int { return o.start }

// walk calls fn for each option until fn returns false. It reports whether the visited options were well-formed.
func (o Options) walk(fn func(kind byte, data []byte) bool) bool {
	for o.Next() {
		if !fn(o.Kind(), o.Data()) {
			return true
		}
	}
	return !o.malformed
}
