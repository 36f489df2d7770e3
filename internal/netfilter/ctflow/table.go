package ctflow

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Tuple is one direction of a flow.
type Tuple struct {
	Protocol byte
	Src, Dst netip.AddrPort
}

// Flow is a conntrack entry.
type Flow struct {
	Original, Reply Tuple
	Replied         bool // a packet came back
}

// DNAT reports whether the flow's destination is translated.
func (f Flow) DNAT() bool { return f.Reply.Src != f.Original.Dst }

const nfgenmsgLen = 4

// Delete dumps the table once, for both families, and deletes the flows for which stale is true. It holds only those in
// memory. netlink.ConntrackDeleteFilters would hold and decode all of the table, once for each family.
func Delete(stale func(Flow) bool) (deleted int, err error) {
	var doomed [][]byte
	err = dump(func(f Flow, message []byte) bool {
		if stale(f) {
			doomed = append(doomed, slices.Clone(message))
		}
		return true
	})
	if err != nil {
		return 0, err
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

// SampleLasting reads up to n flows, and returns those that expire in no less than some seconds. Each packet renews its flow.
func SampleLasting(n, seconds int) (flows []Flow, err error) {
	err = dump(func(f Flow, message []byte) bool {
		if secondsLeft(message) >= seconds {
			flows = append(flows, f)
		}
		n--
		return n > 0
	})
	return flows, err
}

func secondsLeft(message []byte) int {
	d, err := netlink.NewAttributeDecoder(message[nfgenmsgLen:])
	if err != nil {
		return 0
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		if d.Type() == nl.CTA_TIMEOUT {
			return int(d.Uint32())
		}
	}
	return 0
}

// Sample returns up to n flows. The table is a hash table, so they are a random sample.
func Sample(n int) (flows []Flow, err error) {
	err = dump(func(f Flow, _ []byte) bool { flows = append(flows, f); return len(flows) < n })
	return flows, err
}

func dump(each func(f Flow, message []byte) (more bool)) error {
	// All namespaces share one hash table, and a dump visits each of its buckets. That takes milliseconds even if this namespace
	// has no entry, as is usual in a new or idle container.
	if sysctl.Get("net/netfilter/nf_conntrack_count") == "0" {
		return nil
	}
	err := request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 0}).
		ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
			f, ok := parse(message)
			return !ok || each(f, message)
		})
	if err != nil {
		return fmt.Errorf("dumping the conntrack table: %w", err)
	}
	return nil
}

// Count is a counter of conntrack, by its attribute in a statistics message (CTA_STATS_*).
type Count uint16

// The counters of lost packets and entries.
const (
	InsertFailed Count = 9
	Drop         Count = 10
	EarlyDrop    Count = 11
)

// Counts adds up the counters of all CPUs. Unlike /proc/net/stat/nf_conntrack, it works on every kernel, but needs CAP_NET_ADMIN.
func Counts() (map[Count]uint64, error) {
	const getStatsCPU = 4 // IPCTNL_MSG_CT_GET_STATS_CPU
	messages, err := request(getStatsCPU, unix.NLM_F_DUMP, make([]byte, nfgenmsgLen)).Execute(unix.NETLINK_NETFILTER, 0)
	sums := map[Count]uint64{}
	for _, m := range messages {
		attributes, _ := netlink.UnmarshalAttributes(m[min(nfgenmsgLen, len(m)):])
		for _, a := range attributes {
			if len(a.Data) == 4 {
				sums[Count(a.Type)] += uint64(binary.BigEndian.Uint32(a.Data))
			}
		}
	}
	return sums, err
}

func request(kind, flags int, data []byte) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|kind, flags)
	r.AddRawData(data)
	return r
}

// parse reads the two tuples of a ctnetlink message.
func parse(message []byte) (f Flow, ok bool) {
	d, err := netlink.NewAttributeDecoder(message[min(nfgenmsgLen, len(message)):])
	if err != nil {
		return f, false
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case nl.CTA_TUPLE_ORIG:
			d.Nested(f.Original.parse)
		case nl.CTA_STATUS:
			const seenReply = 1 << 1 // IPS_SEEN_REPLY
			f.Replied = d.Uint32()&seenReply != 0
		case nl.CTA_TUPLE_REPLY:
			d.Nested(f.Reply.parse)
		}
	}
	return f, d.Err() == nil && f.Original.Src.IsValid() && f.Reply.Src.IsValid()
}

func (t *Tuple) parse(d *netlink.AttributeDecoder) error {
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
					t.Protocol = d.Uint8()
				case [2]uint16{nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_SRC_PORT}:
					srcPort = d.Uint16()
				case [2]uint16{nl.CTA_TUPLE_PROTO, nl.CTA_PROTO_DST_PORT}:
					dstPort = d.Uint16()
				}
			}
			return nil
		})
	}
	t.Src, t.Dst = netip.AddrPortFrom(src, srcPort), netip.AddrPortFrom(dst, dstPort)
	return nil
}
