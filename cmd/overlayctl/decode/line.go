package decode

import (
	"fmt"
	"strings"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
)

// Liner describes frames in one line each, up to the transport header. It reuses its buffers and is not safe for
// concurrent use.
type Liner struct {
	parser *gopacket.DecodingLayerParser
	found  []gopacket.LayerType
	all    map[gopacket.LayerType]gopacket.Layer
}

// NewLiner returns a new Liner.
func NewLiner() *Liner {
	l := &Liner{parser: gopacket.NewDecodingLayerParser(layers.LayerTypeEthernet), all: map[gopacket.LayerType]gopacket.Layer{}}
	l.parser.IgnoreUnsupported = true
	for _, d := range []interface {
		gopacket.DecodingLayer
		gopacket.Layer
	}{
		&layers.Ethernet{}, &layers.Dot1Q{}, &layers.ARP{}, &layers.IPv4{}, &layers.IPv6{}, &layers.TCP{}, &layers.UDP{},
		&layers.ICMPv4{}, &layers.ICMPv6{}, &layers.ICMPv6NeighborSolicitation{}, &layers.ICMPv6NeighborAdvertisement{},
	} {
		l.parser.AddDecodingLayer(d)
		l.all[d.LayerType()] = d
	}
	return l
}

// Line describes a frame's headers. It omits the MAC addresses if the frame has network-layer addresses.
func (l *Liner) Line(data []byte) string {
	err := l.parser.DecodeLayers(data, &l.found)
	var link, inner []string
	for _, t := range l.found {
		text := describe(l.all[t])
		switch {
		case t == layers.LayerTypeEthernet || t == layers.LayerTypeDot1Q:
			link = append(link, text)
		case text != "":
			inner = append(inner, text)
		}
	}
	if len(link) == 0 {
		return fmt.Sprintf("%d bytes that cannot be decoded: % x", len(data), data[:min(len(data), 24)])
	}
	if len(inner) > 0 {
		inner = append(link[1:], inner...) // keep VLAN tags
	} else {
		inner = link
	}
	if err != nil {
		inner = append(inner, "then cut or malformed: "+clean(err.Error()))
	}
	return limit(strings.Join(inner, ", "))
}
