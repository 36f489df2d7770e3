package conntrack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// tuple is one direction of a flow.
type tuple struct {
	protocol byte
	src, dst netip.AddrPort
}

// flow is a conntrack entry.
type flow struct{ original, reply tuple }

// dnat reports whether the flow goes elsewhere than it was sent.
func (f flow) dnat() bool { return f.reply.src != f.original.dst }

const nfgenmsgLen = 4

// deleteFlows dumps the table once, for both families, and deletes the flows for which stale is true. It holds only those in
// memory. netlink.ConntrackDeleteFilters would hold and decode all of the table, once for each family.
func deleteFlows(stale func(flow) bool) (deleted int, err error) {
	var doomed [][]byte
	err = request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 0}).
		ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
			if f, ok := parse(message); ok && stale(f) {
				doomed = append(doomed, slices.Clone(message))
			}
			return true
		})
	if err != nil {
		return 0, fmt.Errorf("dumping the conntrack table: %w", err)
	}
	for _, message := range doomed {
		// The message has the entry's zone and ID, so a newer entry with the same tuple stays.
		switch _, err := request(nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK, message).Execute(unix.NETLINK_NETFILTER, 0); {
		case err == nil:
			deleted++
		case !errors.Is(err, unix.ENOENT):
			return deleted, fmt.Errorf("deleting a conntrack entry: %w", err)
		}
	}
	return deleted, nil
}

func request(kind, flags int, data []byte) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|kind, flags)
	r.AddRawData(data)
	return r
}

// parse reads the two tuples of a ctnetlink message.
func parse(message []byte) (f flow, ok bool) {
	d, err := netlink.NewAttributeDecoder(message[min(nfgenmsgLen, len(message)):])
	if err != nil {
		return f, false
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case nl.CTA_TUPLE_ORIG:
			d.Nested(f.original.parse)
		case nl.CTA_TUPLE_REPLY:
			d.Nested(f.reply.parse)
		}
	}
	return f, d.Err() == nil && f.original.src.IsValid() && f.reply.src.IsValid()
}

func (t *tuple) parse(d *netlink.AttributeDecoder) error {
	var src, dst netip.Addr
	var srcPort, dstPort uint16
	for d.Next() {
		part := d.Type()
		if part != nl.CTA_TUPLE_IP && part != nl.CTA_TUPLE_PROTO {
			continue
		}
		d.Nested(func(d *netlink.AttributeDecoder) error {
			for d.Next() {
				switch [2]uint16{part, d.Type()} {
				case [2]uint16{nl.CTA_TUPLE_IP, nl.CTA_IP_V4_SRC}, [2]uint16{nl.CTA_TUPLE_IP, nl.CTA_IP_V6_SRC}:
					src, _ = netip.AddrFromSlice(d.Bytes())
				case [2]uint16{nl.CTA_TUPLE_IP, nl.CTA_IP_V4_DST}, [2]uint16{nl.CTA_TUPLE_IP, nl.CTA_IP_V6_DST}:
					dst, _ = netip.AddrFromSlice(d.Bytes())
				case [2]uint16{nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_NUM}:
					t.protocol = d.Uint8()
				case [2]uint16{nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_SRC_PORT}:
					srcPort = d.Uint16()
				case [2]uint16{nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_DST_PORT}:
					dstPort = d.Uint16()
				}
			}
			return nil
		})
	}
	t.src, t.dst = netip.AddrPortFrom(src, srcPort), netip.AddrPortFrom(dst, dstPort)
	return nil
}
