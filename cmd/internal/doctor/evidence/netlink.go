package evidence

import (
	"encoding/binary"
	"iter"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// dumpSockets calls each for the messages that answer a sock_diag request. A failure ends the list.
func dumpSockets(request []byte, each func(message []byte)) {
	r := nl.NewNetlinkRequest(unix.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
	r.AddRawData(request)
	_ = r.ExecuteIter(unix.NETLINK_SOCK_DIAG, 0, func(message []byte) bool { each(message); return true })
}

// attributes yields the netlink attributes that follow a header of the given length.
func attributes(message []byte, header int) iter.Seq2[uint16, []byte] {
	return rtnl.All(message[min(header, len(message)):])
}

// word and long return 0 past the end, as the structures of older kernels are shorter.
func word(b []byte, at int) uint32 {
	if at+4 > len(b) {
		return 0
	}
	return binary.NativeEndian.Uint32(b[at:])
}

func long(b []byte, at int) uint64 {
	if at+8 > len(b) {
		return 0
	}
	return binary.NativeEndian.Uint64(b[at:])
}

// deviceCounters are the counters of losses by their position in struct rtnl_link_stats64. It lacks rx_dropped, which also counts
// unknown protocols and VLANs.
var deviceCounters = map[int]string{
	4: "rx_errors", 5: "tx_errors", 7: "tx_dropped", 9: "collisions", 10: "rx_length_errors", 11: "rx_over_errors", 12: "rx_crc_errors",
	13: "rx_frame_errors", 14: "rx_fifo_errors", 15: "rx_missed_errors", 17: "tx_carrier_errors", 18: "tx_fifo_errors",
}

// readDevices adds the counters of devices and qdiscs. It leaves out what it cannot read.
func readDevices(into reading) {
	const statsLen, qdiscLen = 12, 20 // struct if_stats_msg and tcmsg
	const link64 = 1                  // IFLA_STATS_LINK_64
	request := binary.NativeEndian.AppendUint32(make([]byte, 8), 1<<(link64-1))
	var conn rtnl.Conn
	defer conn.Close()
	devices, _ := conn.Dump(unix.RTM_GETSTATS, request)
	for _, m := range devices {
		for kind, stats := range attributes(m, statsLen) {
			if kind == link64 {
				parseDevice(int(word(m, 4)), stats, into)
			}
		}
	}
	qdiscs, _ := conn.Dump(unix.RTM_GETQDISC, make([]byte, qdiscLen))
	for _, m := range qdiscs {
		c, share := facts.Counter{Name: facts.QueueDrops, Device: int(word(m, 4))}, facts.Share{}
		for kind, value := range attributes(m, qdiscLen) {
			switch kind {
			case nl.TCA_KIND:
				c.Queue = unix.ByteSliceToString(value)
			case nl.TCA_STATS: // struct tc_stats has bytes, packets and drops
				share.Count = uint64(word(value, 12))
				share.Of = share.Count + uint64(word(value, 8))
			}
		}
		if c.Queue != "mq" && c.Queue != "mqprio" { // these repeat the sums of their children
			into.set(c, into[c].Plus(share))
		}
	}
}

func parseDevice(index int, stats []byte, into reading) {
	for at, name := range deviceCounters {
		count, packets := long(stats, 8*at), long(stats, 8)
		if name[0] == 'r' {
			packets = long(stats, 0)
		}
		// Without losses, a device needs only the counts of its packets, which the sums of errors carry.
		if count > 0 || name == "rx_errors" || name == "tx_errors" {
			into.set(facts.Counter{Name: facts.DeviceCounter + name, Device: index}, facts.Share{Count: count, Of: count + packets})
		}
	}
}
