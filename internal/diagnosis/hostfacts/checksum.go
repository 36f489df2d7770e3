package hostfacts

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
)

// corruptedDatagrams returns how many UDP datagrams this host has dropped for their checksum.
func corruptedDatagrams() (sum uint64) {
	column := 0 // snmp has a line of names and a line of numbers for UDP; snmp6 has a line for each counter
	for line := range strings.Lines(procfile.Read("/proc/thread-self/net/snmp") + procfile.Read("/proc/thread-self/net/snmp6")) {
		switch f := strings.Fields(line); {
		case len(f) == 2 && f[0] == "Udp6InCsumErrors":
			sum += number(f[1])
		case len(f) == 0 || f[0] != "Udp:":
		case column == 0:
			column = slices.Index(f, "InCsumErrors")
		case column > 0 && column < len(f):
			sum += number(f[column])
		}
	}
	return sum
}

func (s *State) checksum() []Finding {
	n := s.Lost[Checksum]
	if n == 0 {
		return nil
	}
	return []Finding{{
		Check: Checksum, Lost: true, Problem: fmt.Sprintf("%d UDP datagrams came with a wrong checksum, and the kernel dropped them", n),
		Effect: "if they are VXLAN, large transfers from that host stall",
		Remedy: "turn off the checksum offload of the card that sends them: `ethtool -K DEVICE tx off` there, or `rx off` here; " +
			"to keep that, set TransmitChecksumOffload=no in a .link file of systemd, or ethtool.feature-tx in NetworkManager",
	}}
}
