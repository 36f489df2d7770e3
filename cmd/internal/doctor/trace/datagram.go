package trace

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Datagram has the headers with which a packet travels in VXLAN. One host prints its text, and the next one reads it.
type Datagram struct {
	From           netip.Addr
	To             netip.AddrPort
	VNI            uint32
	SrcMAC, DstMAC addr.MAC

	Size          int        // the IP length of the full-size ping that it carries; 0 = it carries the test packet
	Asker, Target netip.Addr // the addresses of the neighbour request that it carries; invalid = it carries the test packet
	Encrypted     bool       // by IPsec, so that no equal packet can be injected
}

func (d *Datagram) String() string {
	text := fmt.Sprintf("from=%v,to=%v,vni=%d,src=%v,dst=%v", d.From, d.To, d.VNI, d.SrcMAC, d.DstMAC)
	if d.Size > 0 {
		text += fmt.Sprint(",size=", d.Size)
	}
	if d.Target.IsValid() {
		text += fmt.Sprintf(",who-has=%v,tell=%v", d.Target, d.Asker)
	}
	return text
}

// ParseDatagram reads the result of Datagram.String.
func ParseDatagram(text string) (*Datagram, error) {
	d, given := new(Datagram), map[string]bool{}
	for field := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(field, "=")
		var n uint64
		var err error
		given[key] = true
		switch key {
		case "from":
			d.From, err = netip.ParseAddr(value)
		case "to":
			d.To, err = netip.ParseAddrPort(value)
		case "vni":
			n, err = strconv.ParseUint(value, 10, 24)
			d.VNI = uint32(n)
		case "src":
			d.SrcMAC, err = addr.ParseMAC(value)
		case "dst":
			d.DstMAC, err = addr.ParseMAC(value)
		case "size":
			n, err = strconv.ParseUint(value, 10, 16)
			d.Size = int(n)
		case "who-has":
			d.Target, err = netip.ParseAddr(value)
		case "tell":
			d.Asker, err = netip.ParseAddr(value)
		default:
			return nil, fmt.Errorf("%s is none of from, to, vni, src, dst, size, who-has and tell", printable.Quote(key))
		}
		if err != nil || strings.Contains(value, "%") {
			return nil, fmt.Errorf("%s is not a valid value of %s", printable.Quote(value), key)
		}
	}
	for _, key := range []string{"from", "to", "vni", "src", "dst"} {
		if !given[key] {
			return nil, fmt.Errorf("%s is missing: copy the command that explain has printed on the other host", key)
		}
	}
	if d.From.BitLen() != d.To.Addr().BitLen() || d.Asker.BitLen() != d.Target.BitLen() {
		return nil, errors.New("from and to need addresses of one family, and so do who-has and tell")
	}
	return d, nil
}

// Carried returns the flow in the datagram, given that of the test packet.
func (d *Datagram) Carried(f Flow) Flow {
	switch {
	case d == nil:
	case d.Target.IsValid():
		return Flow{protoNeighbor, netip.AddrPortFrom(d.Asker, 0), netip.AddrPortFrom(d.Target, 0)}
	case d.Size > 0:
		return Flow{header.ProtoICMP, netip.AddrPortFrom(f.Src.Addr(), 0), netip.AddrPortFrom(f.Dst.Addr(), 0)}
	}
	return f
}

// Asks reports whether there is a datagram, and it has a neighbour request.
func (d *Datagram) Asks() bool { return d != nil && d.Target.IsValid() }
