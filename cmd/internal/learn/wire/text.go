package wire

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
)

// The text shows no size of a fragment, because that would tell the MTU of a hop that the student has to measure.

// listLen is how many datagrams fit on a screen.
const listLen = 18

// textView renders datagrams for a terminal.
type textView struct {
	strings.Builder
	color bool
	all   bool // every field, or every datagram
	now   time.Time
}

func (v *textView) line(format string, args ...any) {
	v.WriteString(strings.TrimRight(fmt.Sprintf(format, args...), " ") + "\n")
}

func (v *textView) paragraph(format string, args ...any) {
	v.WriteString(wrap(fmt.Sprintf(format, args...), ""))
}

func (v *textView) age(d dissected) string {
	return max(v.now.Sub(d.first().Time), 0).Truncate(time.Second).String()
}

// datagram renders the headers of d and its way. reply is the number of the datagram that answered it, or 0.
func (v *textView) datagram(d dissected, batched bool, reply int) {
	v.paragraph("Datagram %d, %s ago: %s", d.Number, v.age(d), d.summary())
	what := fmt.Sprintf("A frame of %d bytes,", len(d.first().Frame))
	switch ip, _ := d.ip(false); {
	case ip.fragment:
		what = fmt.Sprintf("An IP packet of %d bytes. This is its first fragment,", d.size())
	case len(d.Data) == snapLen:
		what = fmt.Sprintf("A frame of %d bytes,", ip.Offset+ip.size)
	}
	v.paragraph("%s seen %s.", what, where(d.first()))
	v.line("")
	v.headers(d.Packet)
	if batched {
		v.paragraph("This is a GSO packet: several datagrams that Linux passes on in one piece. A network card would cut it up.")
	}
	if d.content().Kind == Encrypted {
		v.paragraph("overlayd has encrypted the VXLAN header and the whole inner frame. Only the receiving host can read them.")
	}
	v.line("")
	v.sightings(d)
	v.line("")
	switch {
	case reply != 0:
		v.paragraph("It arrived at %s, and datagram %d is the reply.", d.last().Place, reply)
	case d.arrived():
		v.paragraph("It was last seen %s. The recording ends there: it does not show whether the host accepted it.", where(d.last()))
	default:
		v.WriteString(paint(v.color, red, wrap(fmt.Sprintf("It was last seen %s, and went no further.", where(d.last())), "")))
	}
}

func where(s *Sighting) string {
	switch {
	case s.Place == testbed.RouterName && s.Out:
		return "leaving the router for " + s.Device
	case s.Place == testbed.RouterName:
		return "entering the router"
	case s.Out:
		return "leaving " + s.Place + " by " + s.Device
	}
	return "arriving at " + s.Device + " of " + s.Place
}

// minor reports whether a field is left out unless all are asked for.
func minor(h Header, f Field) bool {
	if h.Problem != "" || h.Kind == VXLAN {
		return false
	}
	switch f.Name {
	case "TTL":
		return h.Inner
	case "version, length", "version, flow", "DSCP, ECN", "identification", "checksum", "options",
		"hardware type", "protocol type", "protocol", "next header", "EtherType", "address lengths",
		"code", "identifier", "window", "urgent pointer", "acknowledgement", "length", "rest of header":
		return true
	}
	return false
}

// headers draws each header as a box that encloses the following ones.
func (v *textView) headers(p Packet) {
	const maxDepth = 9
	depth := min(len(p.Headers), maxDepth)
	bars := func(n int) (s string) {
		for _, h := range p.Headers[:min(n, maxDepth)] {
			s += paint(v.color, tint(h), "│")
		}
		return s
	}
	ip, _ := p.ip(false)
	v.line("%6s %*s %-16s  %-17s  %s", "offset", depth, "", "field", "bytes", "meaning")
	for i, h := range p.Headers {
		title := fmt.Sprintf("%s, %s", h.Name, plural(h.Len, "byte"))
		if h.Kind == Payload && (ip.fragment || len(p.Data) == snapLen) {
			title = "data"
		}
		inner := max(depth-i-1, 0) // the number of boxes inside this one
		v.line("%6d %s%s", h.Offset, bars(min(i, maxDepth-1)), paint(v.color, tint(h), "┌"+strings.Repeat("─", inner)+" "+title))
		left := bars(i+1) + strings.Repeat(" ", inner)
		for _, f := range h.Fields {
			if v.all || !minor(h, f) {
				v.field(f, p.Bytes(f), left, depth)
			}
		}
		if h.Problem != "" {
			v.line("%6s %s %s", "", left, paint(v.color, red, "! "+h.Problem))
		}
	}
	v.line("%6s %s", "", strings.Repeat("┴", depth))
}

// field renders the bytes of a field beside its meaning. left has the borders of the boxes, and is depth columns wide.
func (v *textView) field(f Field, b []byte, left string, depth int) {
	const perRow = 6
	name, value := f.Name, f.Value
	if len(b) > 3*perRow { // a long field gets only its first row
		b = b[:perRow]
		if value == "" {
			value = "..."
		}
	}
	room := columns - (7 + depth + 1 + 18 + 19) // what the offset, the borders, the name and the bytes leave
	for at := 0; at < len(b); at += perRow {
		cut := min(len(value), room)
		v.line("%6d %s %-16s  %-17s  %s", f.Offset+at, left, name, fmt.Sprintf("% x", window(b, at, perRow)), value[:cut])
		name, value = "", value[cut:]
	}
	if value != "" {
		v.line("%6s %s %37s%s", "", left, "", value)
	}
}

// tint is the colour of a header: the underlay's, the tunnel's, or the overlay's.
func tint(h Header) string {
	switch {
	case h.Inner:
		return green
	case h.Kind == VXLAN || h.Kind == Encrypted:
		return magenta
	}
	return cyan
}

// sightings lists where a datagram was seen, and what had changed at each place.
func (v *textView) sightings(d dissected) {
	v.line("Its way:")
	before := d.Packet
	for i, s := range d.Way {
		var notes []string
		p := Dissect(s.Frame)
		if i == 0 {
			ip, _ := p.ip(false)
			udp, _ := p.Find(UDP, false)
			notes = append(notes, "from "+netip.AddrPortFrom(ip.source, uint16(p.number(udp, "source port"))).String(),
				"to   "+netip.AddrPortFrom(ip.destination, uint16(p.number(udp, "destination port"))).String())
		}
		notes = append(notes, changes(before, p)...)
		if ip, _ := p.ip(false); ip.fragment && (i == 0 || len(s.Sizes) != len(d.Way[i-1].Sizes)) {
			notes = append(notes, "in "+plural(len(s.Sizes), "fragment"))
		} else if !ip.fragment && i > 0 && len(d.Way[i-1].Sizes) > 1 {
			notes = append(notes, "reassembled")
		}
		if len(notes) == 0 {
			notes = []string{"unchanged"}
		}
		label := "into " + s.Place
		if s.Out {
			label = "out of " + s.Place
		}
		v.labelledNotes(label, notes)
		before = p
	}
}

// labelledNotes renders notes in a column, with a label beside the first line.
func (v *textView) labelledNotes(label string, notes []string) {
	const indent = 22
	for _, note := range notes {
		for n, part := range strings.Split(strings.TrimSpace(wrap(note, strings.Repeat(" ", indent))), "\n") {
			if len(note) <= columns-indent && n == 0 {
				part = note
			}
			v.line("  %-19.19s %s", label, strings.TrimSpace(part))
			label = ""
		}
	}
}

// changes lists the outer fields that routers and NAT rewrite, where they differ.
func changes(before, after Packet) (out []string) {
	names := []string{"destination MAC", "source MAC", "TTL", "hop limit", "source IP", "destination IP", "source port", "destination port"}
	for _, h := range after.Headers {
		old, ok := before.Find(h.Kind, false)
		for _, name := range names {
			if was, is := old.Field(name).Value, h.Field(name).Value; ok && !h.Inner && was != is {
				note := fmt.Sprintf("%-15s %s -> %s", name, was, is)
				if strings.HasSuffix(name, "IP") || strings.HasSuffix(name, "port") {
					note += " (NAT)"
				}
				out = append(out, note)
			}
		}
	}
	return out
}

// list renders a line for each datagram, and marks the chosen one.
func (v *textView) list(all []dissected, chosen int) {
	v.line("%6s %6s  %-9s %5s %5s  %s", "NUMBER", "AGE", "WAY", "SPORT", "BYTES", "CARRIES")
	lost := false
	for i, d := range all {
		if !v.all && i < len(all)-listLen && d.Number != chosen {
			continue
		}
		mark, to := "", d.last().Place
		if d.Number == chosen {
			mark = "*"
		}
		if !d.arrived() {
			to, lost = "?", true
		}
		udp, _ := d.Find(UDP, false)
		ip, _ := d.ip(false)
		row := fmt.Sprintf("%6s %6s  %-9s %5d %5d  %s", fmt.Sprint(mark, d.Number), v.age(d), d.first().Place+" > "+to,
			d.number(udp, "source port"), ip.Offset+d.size(), d.summary())
		if len(row) > columns {
			row = row[:columns-3] + "..."
		}
		v.line("%s", row)
	}
	v.line("")
	legend := "SPORT is the outer UDP source port. BYTES counts the whole frame."
	if lost {
		legend += " A way that ends in ? reached no host."
	}
	v.paragraph("%s `wire NUMBER` shows a datagram, and `wire` alone the one marked *.", legend)
}
