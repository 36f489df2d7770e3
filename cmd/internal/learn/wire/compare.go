package wire

import (
	"cmp"
	"fmt"
	"strings"
)

// FirstDifference returns the offset of the first byte that differs or that only one side has. It returns -1 if both are equal.
func FirstDifference(got, want []byte) int {
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			return i
		}
	}
	return -1
}

// bytesPerRow is what fits twice into 80 columns.
const bytesPerRow = 8

// Compare renders a student's VXLAN payload beside the kernel's, in at most 80 columns. Both begin with the VXLAN header.
// The text marks the first wrong byte and names its field. It shows the VXLAN header, the inner Ethernet header and the
// rows around that byte, and ends with a newline.
func Compare(got, want []byte) string {
	reference, wrong := DissectVXLAN(want), FirstDifference(got, want)
	headers := reference.Headers
	if extra := len(got) - len(want); extra > 0 {
		fields := []Field{{Offset: len(want), Len: extra}}
		headers = append(headers, Header{Name: "behind the end", Offset: len(want), Len: extra, Fields: fields})
	}
	c := comparison{got: got, want: want, wrong: wrong}
	c.line("%6s  %-18s  %-23s   %s", "offset", "field", "yours: "+plural(len(got), "byte"), "the kernel's: "+plural(len(want), "byte"))
	const alwaysShown = 2 // the VXLAN header and the inner Ethernet header
	for i, h := range headers {
		hasWrongByte := h.Offset <= wrong && wrong < h.Offset+h.Len
		if i >= alwaysShown && !hasWrongByte {
			c.summarize(h)
			continue
		}
		c.line("%s", h.Name)
		for _, f := range h.Fields {
			c.fieldRows(f)
		}
	}
	return c.String() + "\n" + verdict(got, reference, wrong)
}

// comparison renders two payloads side by side.
type comparison struct {
	textView
	got, want []byte
	wrong     int // the offset of the first difference; -1 = none
}

// summarize renders one line that says whether a header is the same on both sides.
func (c *comparison) summarize(h Header) {
	result := "the same"
	if FirstDifference(window(c.got, h.Offset, h.Len), window(c.want, h.Offset, h.Len)) >= 0 {
		result = "different"
	}
	c.line("%s (%s): %s", h.Name, plural(h.Len, "byte"), result)
}

// fieldRows renders the first two rows of a field, and the rows around the first wrong byte. An ellipsis replaces the others.
func (c *comparison) fieldRows(f Field) {
	name, skipped := f.Name, false
	for at := f.Offset; at < f.Offset+f.Len; at += bytesPerRow {
		nearStart := at < f.Offset+2*bytesPerRow
		nearWrongByte := at-bytesPerRow <= c.wrong && c.wrong < at+2*bytesPerRow
		if !nearStart && !nearWrongByte {
			if !skipped {
				c.line("%6s", "...")
			}
			skipped = true
			continue
		}
		n := min(bytesPerRow, f.Offset+f.Len-at)
		c.line("%6d  %-18s  %s   %s", at, name, cells(c.got, at, n), cells(c.want, at, n))
		if at <= c.wrong && c.wrong < at+n {
			c.line("%*s%s", 28+3*(c.wrong-at), "", "^^ first wrong byte")
		}
		name, skipped = "", false
	}
}

// window returns as much of n bytes from offset as there is.
func window(b []byte, offset, n int) []byte { return b[min(offset, len(b)):min(offset+n, len(b))] }

// cells renders n bytes of one side, padded to a full row. A byte that this side lacks is "--".
func cells(side []byte, offset, n int) string {
	out := make([]string, bytesPerRow)
	for i := range out {
		switch at := offset + i; {
		case i >= n:
			out[i] = "  "
		case at >= len(side):
			out[i] = "--"
		default:
			out[i] = fmt.Sprintf("%02x", side[at])
		}
	}
	return strings.Join(out, " ")
}

// verdict says in words what is wrong.
func verdict(got []byte, want Packet, wrong int) string {
	if wrong < 0 {
		return "The two are the same.\n"
	}
	h, f, ok := want.At(wrong)
	if !ok {
		return wrap(fmt.Sprintf("Yours is %s too long: the kernel's ends before offset %d.", plural(len(got)-wrong, "byte"), wrong), "")
	}
	place := fmt.Sprintf("the field %q of the %s header", f.Name, h.Name)
	if h.Kind == Payload || h.Kind == Padding {
		place = "the " + h.Name
	}
	if wrong >= len(got) {
		missing := plural(len(want.Data)-wrong, "byte")
		return wrap(fmt.Sprintf("Yours is %s too short: it ends before offset %d, in %s.", missing, wrong, place), "")
	}
	text := wrap(fmt.Sprintf("The first wrong byte is at offset %d, in %s: yours is %02x, the kernel's is %02x.",
		wrong, place, got[wrong], want.Data[wrong]), "")
	if _, mine, _ := DissectVXLAN(got).At(wrong); mine.Name == f.Name && mine.Offset == f.Offset && f.Value != mine.Value && f.Value != "" {
		text += wrap(fmt.Sprintf("Your field reads %q, the kernel's %q.", cmp.Or(mine.Value, "nothing"), f.Value), "")
	}
	return text
}
