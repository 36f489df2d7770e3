//go:build linux

package link

import (
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// FilteredBySource returns the number of packets that rp_filter has dropped in this process's network namespace
// (IPReversePathFilter), or 0 if the counter is unavailable.
func FilteredBySource() uint64 {
	var names []string
	for line := range strings.Lines(procfile.Read("/proc/net/netstat")) { // a line of names, and then one of values
		f := strings.Fields(line)
		if len(f) == 0 || f[0] != "TcpExt:" {
			continue
		}
		if names == nil {
			names = f
			continue
		}
		if i := slices.Index(names, "IPReversePathFilter"); i > 0 && i < len(f) {
			n, _ := strconv.ParseUint(f[i], 10, 64)
			return n
		}
	}
	return 0
}

// FilterBySource returns the devices with strict rp_filter in this process's network namespace.
func FilterBySource() (devices []string) {
	const conf, strict = "net/ipv4/conf/", "1"
	all, _ := sysctl.List(conf)
	for _, n := range all {
		// The larger of the two values counts.
		ordinary := n != "all" && n != "default" && n != "lo"
		if ordinary && max(sysctl.Get(conf+"all/rp_filter"), sysctl.Get(conf+n+"/rp_filter")) == strict {
			devices = append(devices, n)
		}
	}
	return devices
}
